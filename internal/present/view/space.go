package view

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/space"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Disks returns the disk space of the nodes that are up.
func (v *Cluster) Disks() *space.Cluster {
	statuses := map[uint64]*adminv1.NodeStatus{}
	for _, n := range v.Pick(func(n *Node) bool { return n.Down() == "" }) {
		statuses[n.Incarnation] = n.Status
	}
	return space.Of(v.Topology, func(incarnation uint64) *adminv1.NodeStatus { return statuses[incarnation] })
}

// CapacityConditions are the kinds of conditions that ask for a node or for disk space. Health has them among its advice.
var CapacityConditions = []string{clusterstate.ConditionRecovery, clusterstate.ConditionHeadroom, clusterstate.ConditionJoin}

// capacityWarnings says what cannot move, or could not, for lack of nodes or disk space.
func (v *Cluster) capacityWarnings() (out []string) {
	for _, c := range v.Conditions {
		if slices.Contains(CapacityConditions, c.GetKind()) {
			out = append(out, c.GetText())
		}
	}
	for _, n := range v.Pick(func(n *Node) bool { return n.Down() == "" }) {
		unfilled := slices.ContainsFunc(n.Status.GetFillings(), func(f *adminv1.Filling) bool { return !f.GetComplete() })
		if unfilled && space.DiskOf(n.Status).Low() {
			out = append(out, fmt.Sprintf("moves to %s are paused, because it has too little free disk space: add a node or disk space", n.Name))
		}
	}
	return out
}
