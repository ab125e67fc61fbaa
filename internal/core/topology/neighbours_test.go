package topology

import (
	"fmt"
	"slices"
	"testing"
)

// withSets returns a topology of the nodes from 1 on, with a vnode for each replica set.
func withSets(nodes int, sets ...[]uint64) *Topology {
	t := &Topology{Vnodes: uint32(len(sets)), Namespaces: []Namespace{*FoundingNamespace(3)}}
	for i := range nodes {
		t.Nodes = append(t.Nodes, Node{Incarnation: uint64(i + 1)})
	}
	for _, set := range sets {
		t.Ring = append(t.Ring, Vnode{Slots: Convert(set, func(n uint64) Slot { return Slot{Node: n, Phase: Stable} })})
	}
	t.index()
	return t
}

func TestNeighbours(t *testing.T) {
	top := withSets(14, []uint64{1, 2, 3}, []uint64{4, 6, 8}, []uint64{5, 7, 9})
	top.Nodes[9].LostEpoch = 1
	for node, want := range map[uint64]string{
		2:  "neighbours [1 3 4 14], observers [1 3], witnesses [1 3]",
		9:  "neighbours [5 7 8 11], observers [5 7], witnesses [5 7]",
		11: "neighbours [9 12], observers [9 12], witnesses [1 6 7 8 9 12 13 14]",
	} {
		if got := fmt.Sprintf("neighbours %v, observers %v, witnesses %v", top.Neighbours(node), top.Observers(node), top.Witnesses(node)); got != want {
			t.Errorf("node %d: %s, want %s", node, got, want)
		}
	}
	for _, n := range top.Nodes {
		for _, other := range top.Observers(n.Incarnation) {
			if !slices.Contains(top.Neighbours(other), n.Incarnation) {
				t.Errorf("%d observes %d without a link", other, n.Incarnation)
			}
		}
	}
}

func TestLoadOrder(t *testing.T) {
	top := withSets(6, []uint64{1, 2, 3}, []uint64{3, 2, 1}, []uint64{4, 5, 6}, []uint64{1, 5, 6}, []uint64{4, 5, 6})
	if s := top.LoadOrder(&top.Namespaces[0]); !slices.Equal(s.waves, []int{0, 1, 0, 2, 3}) || !slices.Equal(s.sets, []int{0, 0, 1, 2, 1}) || s.nodes != 6 || s.Sets() != 3 {
		t.Errorf("waves %v, sets %v, %d nodes", s.waves, s.sets, s.nodes)
	}
}
