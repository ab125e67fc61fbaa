package topology

import (
	"fmt"
	"slices"
)

// LoadOrder is an order of a namespace's vnodes for large loads. It consists of waves, which are groups of vnodes that share no node. If the
// vnodes of a wave are written side by side, all nodes are busy, and each gets its records in the order in which it stores them.
type LoadOrder struct {
	topology  *Topology
	namespace *Namespace
	// waves and sets are by vnode.
	waves, sets []int
	// nodes is how many have replicas.
	nodes int
}

// LoadOrder returns the load order of a namespace.
// REQUIRES: t.Formed().
func (t *Topology) LoadOrder(ns *Namespace) *LoadOrder {
	s := &LoadOrder{topology: t, namespace: ns, waves: make([]int, len(t.Ring)), sets: make([]int, len(t.Ring))}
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
	s.nodes = len(free)
	return s
}

// Wave returns the number of a key's wave, which is below the number of vnodes.
func (s *LoadOrder) Wave(key []byte) int { return s.waves[s.topology.VnodeOf(s.namespace, key)] }

// Set returns a number that keys share if they have the same replicas.
func (s *LoadOrder) Set(key []byte) int { return s.sets[s.topology.VnodeOf(s.namespace, key)] }

// Sets returns the number of replica sets.
func (s *LoadOrder) Sets() int { return slices.Max(s.sets) + 1 }

// Batches returns how many batches of a load should be under way to keep the nodes busy. s is nil if they are not known.
func (s *LoadOrder) Batches() int {
	const least, most = 8, 64
	if s == nil {
		return least
	}
	return min(max(least, 2*s.nodes), most)
}

// Vnode returns the vnode of a key, if the keys of the namespace are spread evenly over all vnodes. s may be nil.
func (s *LoadOrder) Vnode(key []byte) (_ uint32, ok bool) {
	if s == nil || s.namespace.Partition.Groups() {
		return 0, false
	}
	return s.topology.VnodeOf(s.namespace, key), true
}
