package clusterstate

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// setVnodes replaces the slots of some vnodes, each by one step of a transition.
func (d *draft) setVnodes(m *topologyv1.SetVnodes) error {
	seen := map[uint32]bool{}
	for _, pb := range m.GetVnodes() {
		i := pb.GetVnode()
		if int(i) >= len(d.Topology.Ring) {
			return topology.Refuse(topology.Invalid, "UNKNOWN_VNODE", fmt.Sprintf("vnode %d does not exist: the ring has %d", i, len(d.Topology.Ring)), "vnode", i)
		}
		if seen[i] {
			return topology.Refuse(topology.Invalid, "VNODE_TWICE", fmt.Sprintf("vnode %d is given twice", i), "vnode", i)
		}
		seen[i] = true
		next := topology.VnodeFromProto(&topologyv1.Vnode{Slots: pb.GetSlots()})
		old := &d.Topology.Ring[i]
		if len(old.Slots) == len(next.Slots) {
			setSince(old, &next, d.Topology.Epoch)
		}
		if slices.Equal(old.Slots, next.Slots) {
			continue
		}
		if err := checkStep(old, &next); err != nil {
			return topology.Refuse(topology.Precondition, "BAD_STEP", fmt.Sprintf("vnode %d: %s", i, err), "vnode", i)
		}
		next.ChangedEpoch, next.Copies = d.Topology.Epoch, old.Copies
		d.noteStep(i, old, &next, pb)
		d.Topology.Ring[i] = next
		d.changed = true
	}
	return nil
}

// setSince sets the epochs in which moves began.
func setSince(old, next *topology.Vnode, epoch uint64) {
	for j := range next.Slots {
		a, b := old.Slots[j], &next.Slots[j]
		switch {
		case b.Incoming == 0:
			b.Since = 0
		case b.Incoming == a.Incoming:
			b.Since = a.Since
		default:
			b.Since = epoch
		}
	}
}

// checkStep returns an error if a vnode must not change in this way from one epoch to the next.
//
// Invariant QuorumsIntersect: with the barrier between two steps, every write quorum of an epoch
// intersects every read quorum of the next.
func checkStep(old, next *topology.Vnode) error {
	if len(old.Slots) != len(next.Slots) {
		return fmt.Errorf("it has %d slots, not %d", len(old.Slots), len(next.Slots))
	}
	moving := 0
	for j := range next.Slots {
		a, b := old.Slots[j], next.Slots[j]
		if b.Phase != topology.Stable {
			moving++
		}
		if a != b && !stepAllowed(a, b) {
			return fmt.Errorf("slot %d cannot go from %q, #%d to #%d, to %q, #%d to #%d", j, a.Phase, a.Node, a.Incoming, b.Phase, b.Node, b.Incoming)
		}
	}
	if moving > 1 && !mutant.On("two-transitions") {
		return fmt.Errorf("%d of its slots would move at the same time, and only one may", moving)
	}
	return nil
}

// step is a pair of phases.
type step struct{ from, to topology.Phase }

// stepAllowed reports whether a slot may change from a to b.
func stepAllowed(a, b topology.Slot) bool {
	same := a.Incoming == b.Incoming
	switch (step{a.Phase, b.Phase}) {
	case step{topology.Stable, topology.WriteBothReadOld}, step{topology.Stable, topology.WriteNewReadNone}: // a move begins
		return a.Node == b.Node
	case step{topology.WriteBothReadOld, topology.WriteBothReadNew}, // the newcomer is complete
		step{topology.WriteBothReadNew, topology.WriteBothReadOld}, // on the way back
		step{topology.WriteBothReadOld, topology.WriteNewReadNone}: // the old node died before
		return a.Node == b.Node && same
	case step{topology.WriteNewReadNone, topology.WriteNewReadNone}:
		// The new node is lost, too, with writes that only it had, so no node of the slot is
		// complete. Another node begins empty, or the old node does. If too few other slots are
		// left, the copy of one of the two may be the best that there is.
		return !same && (b.Node == b.Incoming || b.Node == a.Node || b.Node == a.Incoming)
	case step{topology.WriteBothReadNew, topology.Stable}, step{topology.WriteNewReadNone, topology.Stable}: // it is done
		return b.Node == a.Incoming
	case step{topology.WriteBothReadOld, topology.Stable}: // it is taken back
		return b.Node == a.Node
	}
	return false
}

// removeNodes removes data directories from the cluster. Their incarnations are never used again
// (invariant NoReuse).
func (d *draft) removeNodes(m *topologyv1.RemoveNodes) error {
	for _, inc := range m.GetIncarnations() {
		i := slices.IndexFunc(d.Topology.Nodes, func(n topology.Node) bool { return n.Incarnation == inc })
		if i < 0 {
			return topology.Refuse(topology.NotFound, "NODE_NOT_FOUND", fmt.Sprintf("there is no node #%d", inc), "incarnation", inc)
		}
		if op := d.needs(inc); op != 0 {
			return topology.Refuse(topology.Precondition, "NODE_IN_OPERATION", fmt.Sprintf("operation %[3]d will move slots to node %[1]s, #%[2]d", d.Topology.Nodes[i].Name, inc, op), "incarnation", inc)
		}
		if d.Topology.HasDataOn(inc) {
			return topology.Refuse(topology.Precondition, "NODE_HAS_SLOTS",
				fmt.Sprintf("node %s, #%d, has slots: move them to other nodes first", d.Topology.Nodes[i].Name, inc), "incarnation", inc)
		}
		d.Topology.Nodes = slices.Delete(d.Topology.Nodes, i, i+1)
		delete(d.boots, inc)
		d.heldBack = slices.DeleteFunc(d.heldBack, func(held uint64) bool { return held == inc })
		d.Health = slices.DeleteFunc(d.Health, func(h FoundHealth) bool { return h.Incarnation == inc })
		d.changed = true
	}
	return nil
}
