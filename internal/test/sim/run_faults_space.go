package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// drawDisks gives the nodes of a run disks of unequal sizes, from runDiskBytes to twice that.
func (r *run) drawDisks() {
	for _, name := range numbered("node", r.nodes()) {
		quarters := 4 + r.w.stream("disk of "+name).Int64N(5)
		r.w.Resize(name, runDiskBytes*quarters/4)
	}
}

// nearlyFullDisk keeps a node's free space just below its reserve, at times for longer than the orchestrators wait. Slots are moved to the
// node before the leader knows that. The node must take the writes of clients, and store nothing of those slots (MovesLeaveSpace).
func (f *faults) nearlyFullDisk(rng *rand.Rand, name string) {
	status := func() *adminv1.NodeStatus {
		resp, _ := within(time.Second, adminv1.NewStatusServiceClient(f.r.conns[name]).GetNodeStatus, &adminv1.GetNodeStatusRequest{})
		return resp.GetStatus()
	}
	// An earlier fault may have left the node refusing writes.
	first := status()
	if first.GetDiskReserveBytes() == 0 || storesNoValues(first) {
		return
	}
	ceiling := &f.r.w.process(name).space.ceiling
	ceiling.Store(int64(first.GetDiskReserveBytes()) - 1)
	defer ceiling.Store(0)
	before := status()
	if before == nil {
		return
	}
	lasts := time.Duration(oneOf(rng, 5, 10, 20, 75)) * time.Second
	f.note("nearly full disk", "%s, for %s", name, lasts)
	defer f.r.history.Note("%s has space again", name)
	f.moveSlotsTo(name)
	for end := time.Now().Add(lasts); time.Now().Before(end) && time.Now().Before(f.until); time.Sleep(200 * time.Millisecond) {
		now := status()
		if storesNoValues(now) {
			f.r.history.violate(invariant.MovesLeaveSpace, "%s has most of its reserve, and %s", name, now.GetReason())
			return
		}
		for _, filling := range now.GetFillings() {
			begunBefore := slices.ContainsFunc(before.GetFillings(), func(b *adminv1.Filling) bool { return b.GetVnode() == filling.GetVnode() })
			if !begunBefore && filling.GetNamespaceId() == 0 && filling.GetBytes() > 0 {
				f.r.history.violate(invariant.MovesLeaveSpace, "%s has stored %d bytes of vnode %d in its reserve", name, filling.GetBytes(), filling.GetVnode())
				return
			}
		}
	}
}

func storesNoValues(s *adminv1.NodeStatus) bool {
	return slices.ContainsFunc(s.GetLimitations(), func(l *adminv1.Limitation) bool { return l.GetKind() == adminv1.Limitation_KIND_STORES_NO_VALUES })
}

// moveSlotsTo tries to begin an operation that gives a node with slots two more, in runs whose ring may change.
func (f *faults) moveSlotsTo(name string) {
	t := f.r.present()
	to := t.Resolve(name)
	if f.r.nodes() == f.r.report.Nodes || to == nil || !t.HasDataOn(to.Incarnation) {
		return
	}
	op := &topologyv1.Operation{Kind: "apply", Title: fmt.Sprintf("slots to %s, whose disk is nearly full", name)}
	for v := range t.Ring {
		slots := t.Ring[v].Slots
		holds := slices.ContainsFunc(slots, func(s topology.Slot) bool { return t.NodeName(s.Node) == name })
		if !holds && t.Ring[v].Moving() < 0 && len(op.Moves) < 2 {
			op.Moves = append(op.Moves, &topologyv1.Move{Vnode: uint32(v), From: slots[0].Node, To: to.Incarnation})
		}
	}
	if len(op.GetMoves()) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), ringQuestion)
	defer cancel()
	f.begin(ctx, f.r.control(), t, op)
}
