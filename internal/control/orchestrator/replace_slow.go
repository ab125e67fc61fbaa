package orchestrator

import (
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// slowFor returns for how long a node that serves has reported a slow disk or network, or 0.
func (v view) slowFor(incarnation uint64) time.Duration {
	if !v.healthy(incarnation) {
		return 0
	}
	return time.Duration(v.status(incarnation).GetSlowForMs()) * time.Millisecond
}

// well reports whether a node is healthy, and not slow.
func (v view) well(incarnation uint64) bool {
	return v.healthy(incarnation) && v.slowFor(incarnation) == 0
}

// slowerThanMost reports whether a node is slow while most nodes with slots are not. Such a node gets no slots by itself.
func (v view) slowerThanMost(t *topology.Topology, incarnation uint64) bool {
	if v.slowFor(incarnation) == 0 {
		return false
	}
	members := t.Members()
	all := len(members)
	quick := slices.DeleteFunc(members, func(n *topology.Node) bool { return v.slowFor(n.Incarnation) > 0 })
	return 2*len(quick) > all
}

// replaceSlow returns the next command to replace a node that has been slow for longer than replace_after, or nil. It is replaced like a
// dead one, by a spare, by a node that is launched, or by the other nodes. But it still has its data, and serves until each of its vnodes is
// complete elsewhere. So it stays if there is no better place for its slots.
func replaceSlow(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	n := slowNode(t, v)
	if n == nil {
		return nil
	}
	disks := v.disks(t)
	if spare := spareFor(s, n, disks, v); spare != nil {
		next := placement.Substitute(placement.Of(t), n.Incarnation, spare.Incarnation)
		return startReplacement(s, n, fmt.Sprintf("%s takes the place of %s, which is slow", spare.Name, n.Name), next, v)
	}
	if v.provisions {
		if cmd, wait := launchFor(s, n, v); cmd != nil || wait {
			return cmd
		}
	}
	others := slices.DeleteFunc(survivors(t, v), func(o placement.Node) bool { return !v.well(o.ID) })
	next, err := placement.Place(t, placement.StrategyEven, others, placement.Sizes{})
	if err != nil || !keepsZones(t, next) || tooSmall(s, next, disks, v) != nil {
		return nil
	}
	return startReplacement(s, n, fmt.Sprintf("the other nodes take over from %s, which is slow", n.Name), next, v)
}

// slowNode returns the node that is to be replaced, or nil. All other nodes with slots must be well. If several are slow, the likely cause
// is the load or the platform, and moving data would add to the load.
func slowNode(t *topology.Topology, v view) *topology.Node {
	unwell := slices.DeleteFunc(t.Members(), func(n *topology.Node) bool { return v.well(n.Incarnation) })
	if len(unwell) != 1 || t.Settings.ReplaceAfter == 0 {
		return nil
	}
	if n := unwell[0]; v.slowFor(n.Incarnation) > t.Settings.ReplaceAfter && v.fresh(n.Incarnation) {
		return n
	}
	return nil
}

// keepsZones reports whether no vnode has its replicas in fewer zones by another assignment.
func keepsZones(t *topology.Topology, next placement.Assignment) bool {
	zones := func(slots []uint64) int {
		names := topology.Convert(slots, func(n uint64) string { return t.Node(n).Where() })
		slices.Sort(names)
		return len(slices.Compact(names))
	}
	for vnode, slots := range placement.Of(t) {
		if zones(next[vnode]) < zones(slots) {
			return false
		}
	}
	return true
}

// startReplacement returns the command that begins the moves away from a slow node, which then leaves the cluster.
func startReplacement(s *clusterstate.State, slow *topology.Node, title string, next placement.Assignment, v view) *topologyv1.Command {
	op := clusterstate.Operation{Kind: kindRecover, Title: title, Moves: placement.Moves(placement.Of(s.Topology), next), Remove: []uint64{slow.Incarnation}}
	return startOperation(s, op, "recovery", slow.Name, fmt.Sprintf("%s, #%d, has been slow for %s, replace_after is %s: %s (%d moves)",
		slow.Name, slow.Incarnation, v.slowFor(slow.Incarnation).Round(time.Second), s.Topology.Settings.ReplaceAfter, title, len(op.Moves)))
}
