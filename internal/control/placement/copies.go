package placement

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Copies returns the reporting nodes that should have the copies of each vnode of a namespace.
// There are as many as the namespace's rules say, or as there are nodes. They are spread as by
// Even, and stay where they are if possible.
func Copies(t *topology.Topology, ns *topology.Namespace, nodes []Node) (Assignment, error) {
	want := min(ns.Reporting.Copies, len(nodes))
	current := make(Assignment, len(t.Ring))
	if want == 0 {
		return current, nil
	}
	stays := func(node uint64) bool { return slices.ContainsFunc(nodes, func(n Node) bool { return n.ID == node }) }
	for v := range current {
		current[v] = make([]uint64, 0, want)
		// If there are too many, the best ones stay.
		copies := slices.Clone(t.Copies(uint32(v), ns.ID))
		slices.SortStableFunc(copies, func(a, b topology.Copy) int { return rebuildCost(b.State) - rebuildCost(a.State) })
		for _, c := range copies {
			if len(current[v]) < want && stays(c.Node) {
				current[v] = append(current[v], c.Node)
			}
		}
		current[v] = current[v][:want]
	}
	return Even(current, nodes, []int{want})
}

// rebuildCost ranks copies by how much work it would be to make them again elsewhere.
func rebuildCost(s topology.CopyState) int {
	return slices.Index([]topology.CopyState{topology.Filling, topology.Behind, topology.Evicting, topology.Joining, topology.InSync}, s)
}
