package topology

import (
	"fmt"
	"slices"
)

// Sweep is an order of a namespace's vnodes for large loads. It consists of waves, which are groups of vnodes that share no node. If the
// vnodes of a wave are written side by side, all nodes are busy, and each gets its records in the order in which it stores them.
type Sweep struct {
	topology  *Topology
	namespace *Namespace
	// waves and sets are by vnode.
	waves, sets []int
	// Nodes is how many nodes have replicas.
	Nodes int
}

// Sweep returns the sweep of a namespace.
// REQUIRES: t.Formed().
func (t *Topology) Sweep(ns *Namespace) *Sweep {
	s := &Sweep{topology: t, namespace: ns, waves: make([]int, len(t.Ring)), sets: make([]int, len(t.Ring))}
	free, sets := map[uint64]int{}, map[string]int{}
	var nodes []uint64
	for v := range t.Ring {
		nodes = nodes[:0]
		for _, slot := range t.Slots(uint32(v), ns.N) {
			if n := slot.Write[0]; n != 0 {
				nodes, s.waves[v] = append(nodes, n), max(s.waves[v], free[n])
			}
		}
		for _, n := range nodes {
			free[n] = s.waves[v] + 1
		}
		slices.Sort(nodes)
		name := fmt.Sprint(nodes)
		if _, known := sets[name]; !known {
			sets[name] = len(sets)
		}
		s.sets[v] = sets[name]
	}
	s.Nodes = len(free)
	return s
}

// Wave returns the number of a key's wave, which is below the number of vnodes.
func (s *Sweep) Wave(key []byte) int { return s.waves[s.topology.VnodeOf(s.namespace, key)] }

// Set returns a number that keys share if they have the same replicas.
func (s *Sweep) Set(key []byte) int { return s.sets[s.topology.VnodeOf(s.namespace, key)] }

// Batches returns how many batches of a load should be under way to keep the nodes busy.
func (s *Sweep) Batches() int { return min(max(8, 2*s.Nodes), 64) }
