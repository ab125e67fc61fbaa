package orchestrator

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// stranded reports whether a slot has lost both its nodes: the old one is dead, and its move no
// longer waits for the new one either. Then another move of the slot may begin, to a node that is
// filled from the other slots.
func (v view) stranded(t *topology.Topology, s topology.Slot) bool {
	return s.Phase == topology.WriteNewReadNone && v.gone(t, s.Incoming)
}

// abandoned reports whether another move of a slot may begin, because the slot is stranded or starved.
func (v view) abandoned(t *topology.Topology, vnode uint32, slot int) bool {
	return v.stranded(t, t.Ring[vnode].Slots[slot]) || (v.starved(t, vnode, slot) && v.othersCurrent(t, vnode, slot))
}

// reassign returns a stranded slot that moves to another node, or what that waits for. The node can
// only begin empty if enough other slots are left.
func (v view) reassign(t *topology.Topology, vnode uint32, slot int, next uint64) (_ topology.Slot, waitsFor string) {
	s := t.Ring[vnode].Slots[slot]
	empty := topology.Slot{Node: next, Incoming: next, Phase: topology.WriteNewReadNone}
	few := v.tooFew(t, vnode, slot, false)
	switch {
	case few == "":
		return empty, ""
	case next != s.Node && (t.Lost(s.Node) || t.Lost(s.Incoming) && v.healthy(s.Node)):
		// People gave up the new node, and the old one has the best copy that is left. Or they gave
		// up the old one, and the node that is filled has to know that.
		return topology.Slot{Node: s.Node, Incoming: next, Phase: topology.WriteNewReadNone}, ""
	case v.tooFew(t, vnode, slot, true) == "":
		return empty, ""
	}
	return s, few
}

// tooFew returns the reason why a slot cannot be filled from the other slots of its vnode, or "".
// N−q+1 of them must be alive. With givenUp, all that are left are enough if people gave up some of
// them.
func (v view) tooFew(t *topology.Topology, vnode uint32, slot int, givenUp bool) string {
	for _, ns := range t.Widths() {
		if slot >= ns.N {
			continue
		}
		need, have, left := ns.N-majority(ns.N)+1, 0, 0
		for j, s := range t.Slots(vnode, ns.N) {
			if j == slot || t.Lost(s.Read) {
				continue
			}
			left++
			if v.healthy(s.Read) {
				have++
			}
		}
		if givenUp && left < ns.N-1 {
			need = min(need, left)
		}
		if have < need {
			return fmt.Sprintf("%d other replicas of namespace %s are alive, and %d are needed to fill this one", have, ns.Name, need)
		}
	}
	return ""
}

// refillStranded returns the command that gives stranded and starved slots to other nodes. It does not wait for
// the active operation, because that may wait for these slots.
func refillStranded(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	if frozen(t, v) != "" {
		return nil
	}
	b := batch{t: t}
	var slots map[uint64]int
	var disks *space.Cluster
	var demand space.Demand
	for i := range t.Ring {
		vnode := &t.Ring[i]
		j := vnode.Moving()
		if j < 0 || !v.abandoned(t, uint32(i), j) {
			continue
		}
		former, starved := vnode.Slots[j].Incoming, v.starved(t, uint32(i), j)
		if !starved && !v.dead(t, former) {
			continue
		}
		if slots == nil {
			slots, disks = t.SlotCounts(t.Width()), v.disks(t)
			demand = pendingDemand(t, disks)
		}
		bytes := disks.SlotBytes(uint32(i), 0)
		n := bestReplacement(s, uint32(i), j, slots, v, func(n *topology.Node) bool {
			disk := disks.Disk(n.Incarnation)
			if n.Incarnation == vnode.Slots[j].Node && n.Incarnation != former {
				return !disk.Low() // it deletes its outdated copy first
			}
			return disk.Fits(demand[n.Incarnation] + bytes)
		})
		if n == nil {
			continue
		}
		next, why := v.reassign(t, uint32(i), j, n.Incarnation)
		if why != "" {
			continue
		}
		slots[n.Incarnation]++
		demand[n.Incarnation] += bytes
		b.set(uint32(i), j, next)
		if starved {
			b.count(n.Name, fmt.Sprintf("%s takes the place of %s, which has too little free disk space", n.Name, t.NodeName(former)))
		} else {
			b.count(n.Name, fmt.Sprintf("%s takes the place of %s, which died before it was filled", n.Name, t.NodeName(former)))
		}
	}
	return b.command("%s on %d vnodes")
}

// pendingDemand returns the disk space for the slots that are moving.
func pendingDemand(t *topology.Topology, disks *space.Cluster) space.Demand {
	demand := space.Demand{}
	for i := range t.Ring {
		if j := t.Ring[i].Moving(); j >= 0 {
			slot := t.Ring[i].Slots[j]
			demand[slot.Incoming] += disks.SlotBytes(uint32(i), slot.Node)
		}
	}
	return demand
}

// bestReplacement returns the best node on which a stranded slot fits, or nil. It prefers zones without another slot of
// the vnode, and then nodes with few slots.
func bestReplacement(s *clusterstate.State, vnode uint32, slot int, slots map[uint64]int, v view, fits func(*topology.Node) bool) (best *topology.Node) {
	t := s.Topology
	others := slices.Delete(slices.Clone(t.Ring[vnode].Slots), slot, slot+1)
	rank := func(n *topology.Node) int {
		crowded := slices.ContainsFunc(others, func(o topology.Slot) bool { return t.Node(o.Node) != nil && t.Node(o.Node).Zone == n.Zone })
		if crowded {
			return slots[n.Incarnation] + len(t.Ring)
		}
		return slots[n.Incarnation]
	}
	op := s.Active()
	for i := range t.Nodes {
		n := &t.Nodes[i]
		switch {
		case n.Role != topology.Data, !v.healthy(n.Incarnation), n.LostEpoch != 0, t.Resolve(n.Name) != n, s.HeldBack(n.Incarnation),
			op != nil && slices.Contains(op.Remove, n.Incarnation), !fits(n),
			slices.ContainsFunc(others, func(o topology.Slot) bool { return t.NodeName(o.Node) == n.Name }):
		case best == nil || rank(n) < rank(best):
			best = n
		}
	}
	return best
}
