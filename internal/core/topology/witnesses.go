package topology

import (
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// Removed reports whether a node was part of the cluster and no longer is. It returns false for nodes that are newer
// than the topology.
func (t *Topology) Removed(incarnation uint64) bool {
	return t != nil && t.Node(incarnation) == nil && slices.ContainsFunc(t.Nodes, func(n Node) bool { return n.Incarnation > incarnation })
}

// Lost reports whether a node was given up for lost.
func (t *Topology) Lost(incarnation uint64) bool {
	n := t.Node(incarnation)
	return n != nil && n.LostEpoch != 0
}

// Witnesses returns the nodes that note how far the data directory of a node has got, sorted. They are the nodes that hold
// a vnode which it holds, too. If there are none, they are all other nodes: a node without vnodes may get some after its
// directory was copied, and the topology in the copy does not name the other replicas of those.
func (t *Topology) Witnesses(incarnation uint64) []uint64 {
	found, width := map[uint64]bool{}, t.Width()
	var holders []uint64
	for i := range t.Ring {
		v := &t.Ring[i]
		holders = holders[:0]
		for _, s := range v.Slots[:min(width, len(v.Slots))] {
			holders = append(holders, s.Node, s.Incoming)
		}
		for _, c := range v.Copies {
			holders = append(holders, c.Node)
		}
		if slices.Contains(holders, incarnation) {
			for _, h := range holders {
				found[h] = true
			}
		}
	}
	delete(found, 0)
	delete(found, incarnation)
	if len(found) == 0 {
		for i := range t.Nodes {
			if n := &t.Nodes[i]; n.Incarnation != incarnation && n.LostEpoch == 0 {
				found[n.Incarnation] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// Witnessed reports whether every write that a node has helped to acknowledge is known to some other node for which
// heard returns true. Say a namespace has N=3 and W=2, and node1 asks. Both other replicas must have been heard: with
// node2 alone, node1 could have acknowledged writes together with node3. A node that holds no vnodes needs one witness,
// because it may hold some by a later topology.
func (t *Topology) Witnessed(incarnation uint64, heard func(incarnation uint64) bool) bool {
	type width struct {
		n, w  int
		among quorum.Set
	}
	widths := map[width]bool{}
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		w := ns.Need(ns.W)
		if ns.Conditional {
			w = quorum.Majority.Need(ns.N)
		}
		among := quorum.First(ns.Wide())
		if near := ns.Layout.Slots(t.RegionOf(incarnation), ns.Wide()); ns.W.Place() != "" && near != 0 { // its acknowledgement counts only there
			w, among = ns.W.Need(near.Len()), near
		}
		widths[width{ns.Wide(), w, among}] = true
	}
	holds := false
	for v := range t.Ring {
		for width := range widths {
			mine, silent := false, 0
			for i, s := range t.Slots(uint32(v), width.n) {
				switch {
				case slices.Contains(s.Write[:], incarnation):
					mine = true
				case s.Write == [2]uint64{} || !width.among.Has(i):
				case !slices.ContainsFunc(s.Write[:], func(n uint64) bool { return n != 0 && heard(n) }):
					silent++
				}
			}
			holds = holds || mine
			if mine && silent > 0 && silent+1 >= width.w {
				return false
			}
		}
	}
	if holds {
		return true
	}
	witnesses := t.Witnesses(incarnation)
	return len(witnesses) == 0 || slices.ContainsFunc(witnesses, heard)
}
