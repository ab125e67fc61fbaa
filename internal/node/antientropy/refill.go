package antientropy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// Refill fills the places of this node that are in quarantine, by joining them with enough other replicas. Of N-q+1
// other voting slots, q being a majority, one has every write that a majority acknowledged, even if this replica was part
// of it; of N-W+1 slots, one has every acknowledged write. Replicas that are in quarantine themselves refuse, and do not
// count. The error says which places are not complete yet.
func (r *Repairer) Refill(ctx context.Context, covers func(storage.Place) bool) error {
	t := r.cfg.Fence.Topology()
	if !t.Formed() {
		return errors.New("there is no topology yet")
	}
	var errs []error
	others := r.finder.others(ctx, t)
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		for v := range t.Ring {
			p := storage.Place{Namespace: ns.ID, Vnode: uint32(v)}
			if !covers(p) {
				continue
			}
			if !t.Holds(r.cfg.Self, p.Vnode, ns) {
				if isMovingAway(t, r.cfg.Self, p.Vnode) {
					errs = append(errs, fmt.Errorf("namespace %s vnode %d: a slot is moving from this node to another; the vnode stays in quarantine until that has ended", ns.Name, v))
				}
				continue
			}
			if err := r.refill(ctx, p, others); err != nil {
				errs = append(errs, fmt.Errorf("namespace %s vnode %d: %w", ns.Name, v, err))
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
	}
	return errors.Join(errs...)
}

// isMovingAway reports whether a node was taken for dead, so that a slot of a vnode moves from it to another node.
func isMovingAway(t *topology.Topology, node uint64, vnode uint32) bool {
	return slices.ContainsFunc(t.Ring[vnode].Slots, func(s topology.Slot) bool { return s.Phase == topology.WriteNewReadNone && s.Node == node })
}

// refill joins one place with the other replicas. A quarantine may cover many empty namespaces, so replicas that had
// nothing in the place are not asked again.
func (r *Repairer) refill(ctx context.Context, p storage.Place, others map[uint64]*replica.Holdings) error {
	t := r.cfg.Fence.Topology()
	ns := t.NamespaceByID(p.Namespace)
	if ns == nil {
		return nil // dropped
	}
	slots := map[uint64]int{}
	for _, s := range t.Slots(p.Vnode, ns.N) {
		if s.Read != 0 && s.Read != r.cfg.Self {
			slots[s.Read]++
		}
	}
	needed, joined := ns.N-quorum.Majority.Need(ns.N)+1, 0
	if _, copied := t.Copy(p.Vnode, ns.ID, r.cfg.Self); copied {
		needed = ns.N - ns.LeastWrites() + 1 // a copy for reports needs every acknowledged write
	}
	if ns.Conditional {
		needed = quorum.Majority.Need(ns.N) // so many have to agree with this node
	}
	var errs []error
	for peer, n := range slots {
		if others[peer].Lacked(t, p, ns) {
			joined += n
			continue
		}
		out, err := r.Sync(ctx, t, p, peer)
		if err != nil {
			errs = append(errs, err)
			delete(slots, peer)
			continue
		}
		joined += n
		r.cfg.Logger.Info("filled again after bit rot", "namespace", ns.Name, "vnode", p.Vnode, "peer", t.NodeName(peer), "received", out.Received)
	}
	all := t.Slots(p.Vnode, ns.N)
	near, need := ns.NearSources(slices.IndexFunc(all, func(s quorum.Slot) bool { return s.Read == r.cfg.Self }))
	if have := near.Where(func(i int) bool { return slots[all[i].Read] > 0 }).Len(); have < need {
		joined, needed = have, need
	}
	if joined < needed {
		few := fmt.Errorf("joined with %d other voting replicas, %d are needed (N=%d)", joined, needed, ns.N)
		return errors.Join(append([]error{few}, errs...)...)
	}
	return nil
}
