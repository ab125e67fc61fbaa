package clusterstate

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// SubjectLoss is the subject of the history's entries on accepted losses.
const SubjectLoss = "loss"

// maxLosses is how many losses are kept.
const maxLosses = 100

// Loss is a loss of data that people have accepted: vnodes that may lack acknowledged writes,
// because too few of their replicas were left. It breaks invariant NoLostWrite on purpose.
type Loss struct {
	Epoch uint64
	// AtMillis is when it was accepted, and SinceMillis when the first of the nodes became
	// unhealthy, or 0 if that is not known. Both are milliseconds since 1970.
	AtMillis, SinceMillis int64
	// Nodes and Namespaces are names.
	Nodes      []string
	Vnodes     []uint32
	Namespaces []string
}

// Describe describes a loss to people.
func (l Loss) Describe() string {
	since := ""
	if l.SinceMillis != 0 {
		since = fmt.Sprintf(", unhealthy since %s,", time.UnixMilli(l.SinceMillis).UTC().Format(time.RFC3339))
	}
	return fmt.Sprintf("loss accepted: %s%s given up: %d vnodes may have lost acknowledged writes of %s",
		strings.Join(l.Nodes, ", "), since, len(l.Vnodes), strings.Join(l.Namespaces, ", "))
}

// LossOf returns the loss if some nodes are given up, in addition to those that are lost already.
// It has no vnodes if enough replicas of each are left.
func LossOf(t *topology.Topology, incarnations []uint64) Loss {
	short := t.Short(func(inc uint64) bool { return !slices.Contains(incarnations, inc) && !t.Lost(inc) })
	l := Loss{Nodes: topology.Convert(incarnations, t.NodeName)}
	l.Vnodes, l.Namespaces = topology.SortedVnodes(short)
	return l
}

// acceptLoss gives up nodes for lost. Their vnodes count as changed, so that requests are refused
// which these nodes still make if they live.
func (d *draft) acceptLoss(m *topologyv1.AcceptLoss, atMillis int64) error {
	t := d.Topology
	lost := m.GetIncarnations()
	t.Reindex()
	for _, inc := range lost {
		switch n := t.Node(inc); {
		case n == nil || n.Role != topology.Data:
			return topology.Refuse(topology.NotFound, "NODE_NOT_FOUND", fmt.Sprintf("there is no data node #%d", inc), "incarnation", inc)
		case n.LostEpoch != 0:
			return topology.Refuse(topology.Conflict, "NODE_LOST", fmt.Sprintf("node %s, #%d, was given up before", n.Name, inc), "incarnation", inc)
		}
	}
	l := LossOf(t, lost)
	if len(l.Vnodes) == 0 {
		return topology.Refuse(topology.Invalid, "NOTHING_LOST", "without these nodes, enough replicas of every vnode are left: nothing needs to be given up")
	}
	l.Epoch, l.AtMillis, l.SinceMillis = t.Epoch, atMillis, int64(m.GetSinceMs())
	for i := range t.Nodes {
		if slices.Contains(lost, t.Nodes[i].Incarnation) {
			t.Nodes[i].LostEpoch = t.Epoch
		}
	}
	for i := range t.Ring {
		if slices.ContainsFunc(t.Ring[i].Slots, func(s topology.Slot) bool { return slices.Contains(lost, s.Node) || slices.Contains(lost, s.Incoming) }) {
			t.Ring[i] = topology.Vnode{Slots: t.Ring[i].Slots, ChangedEpoch: t.Epoch, Copies: t.Ring[i].Copies}
		}
	}
	d.renewTerms()
	d.Losses = append(d.Losses, l)
	if extra := len(d.Losses) - maxLosses; extra > 0 {
		d.Losses = slices.Delete(d.Losses, 0, extra)
	}
	d.changed = true
	return nil
}

// Proto converts a loss to its wire form.
func (l Loss) Proto() *topologyv1.Loss {
	return &topologyv1.Loss{
		Epoch: l.Epoch, AtMs: uint64(l.AtMillis), SinceMs: uint64(l.SinceMillis), Nodes: l.Nodes, Vnodes: l.Vnodes, Namespaces: l.Namespaces,
	}
}

// LossFromProto converts a loss. It shares memory with pb.
func LossFromProto(pb *topologyv1.Loss) Loss {
	return Loss{pb.GetEpoch(), int64(pb.GetAtMs()), int64(pb.GetSinceMs()), pb.GetNodes(), pb.GetVnodes(), pb.GetNamespaces()}
}
