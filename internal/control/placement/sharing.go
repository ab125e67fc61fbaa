package placement

import (
	"encoding/binary"
	"slices"
)

// Sharing says how many nodes hold the same vnodes, for one number of replicas. With N=3, two nodes that share a vnode take its quorum
// away if both fail, and the three nodes of a set take its data.
type Sharing struct {
	N int `json:"n"`
	// Sets counts the distinct sets of nodes that hold a vnode.
	Sets int `json:"replica_sets"`
	// Pairs counts the pairs of nodes that share a vnode, of PossiblePairs. Pairs within a zone count as possible only if a vnode has one.
	Pairs         int `json:"pairs"`
	PossiblePairs int `json:"possible_pairs"`
	nodes         int
}

// Scattered reports whether a conversion is worth its moves. That leaves about one set for each node, or fewer.
func (s Sharing) Scattered() bool { return s.Sets > 2*s.nodes }

// SharingOf measures an assignment for each number of replicas in use, except 1.
func SharingOf(a Assignment, nodes []Node, uses ...int) []Sharing {
	out := []Sharing{}
	for _, n := range slices.Compact(slices.Sorted(slices.Values(uses))) {
		if n > 1 && n <= len(a[0]) {
			out = append(out, sharingOf(a, nodes, n))
		}
	}
	return out
}

func sharingOf(a Assignment, nodes []Node, n int) Sharing {
	type site struct{ region, zone string }
	siteOf := make(map[uint64]site, len(nodes))
	for _, node := range nodes {
		siteOf[node.ID] = site{node.Region, node.Zone}
	}
	sets, pairs, holders := map[string]bool{}, map[[2]uint64]bool{}, map[uint64]bool{}
	withinZones := false
	for _, slots := range a {
		set := slices.Sorted(slices.Values(slots[:n]))
		var key []byte
		for i, node := range set {
			key, holders[node] = binary.AppendUvarint(key, node), true
			for _, other := range set[:i] {
				pairs[[2]uint64{other, node}] = true
				withinZones = withinZones || siteOf[other] == siteOf[node]
			}
		}
		sets[string(key)] = true
	}
	s := Sharing{N: n, Sets: len(sets), Pairs: len(pairs), PossiblePairs: len(holders) * (len(holders) - 1) / 2, nodes: len(holders)}
	if !withinZones {
		counted := map[site]int{}
		for node := range holders {
			s.PossiblePairs -= counted[siteOf[node]]
			counted[siteOf[node]]++
		}
	}
	return s
}
