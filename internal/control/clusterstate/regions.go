package clusterstate

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// followLayout gives all namespaces the layout that is in use.
func (d *draft) followLayout() {
	t := d.Topology
	differs := func(l quorum.Layout) bool {
		return slices.ContainsFunc(t.Namespaces, func(ns topology.Namespace) bool { return ns.Layout != l })
	}
	if !differs(t.Settings.Layout()) {
		return
	}
	t.Reindex()
	if l := t.LayoutInUse(); differs(l) {
		t.Namespaces, d.changed = slices.Clone(t.Namespaces), true
		for i := range t.Namespaces {
			if ns := &t.Namespaces[i]; ns.Layout != l {
				ns.Layout, ns.ChangedEpoch = l, t.Epoch
			}
		}
	}
}

// checkRegion refuses a data node that would take slots out of their region.
func (d *draft) checkRegion(n *topology.Node) error {
	t, why := d.Topology, ""
	if n.Region != "" {
		if err := quorum.CheckRegion(n.Region); err != nil {
			return topology.Refuse(topology.Invalid, "BAD_NAME", err.Error(), "name", n.Region)
		}
	}
	if t.Settings.Regions == "" || n.Role != topology.Data {
		return nil
	}
	moved := find(t.Nodes, func(o topology.Node) bool {
		return (o.Name == n.Name || o.DataID == n.DataID) && o.Region != n.Region && t.HasDataOn(o.Incarnation)
	})
	switch {
	case moved != nil:
		why = fmt.Sprintf("node %s has slots of region %s: set its region to that, or drain it first", moved.Name, moved.Region)
	case n.Region == "":
		why = fmt.Sprintf("node %s has no region, and the cluster has %s: set its region", n.Name, t.Settings.Regions)
	default:
		return nil
	}
	return topology.Refuse(topology.Precondition, "WRONG_REGION", why, "region", n.Region)
}

// leavesRegion reports whether a move takes a slot to a node outside of the slot's region.
func leavesRegion(t *topology.Topology, l quorum.Layout, m Move) bool {
	return !l.IsZero() && t.RegionOf(m.To) != l.RegionOf(m.Slot) && !mutant.On("slots-leave-regions")
}
