package topology

import (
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

// spareWitnesses is how many witnesses a node has in each direction, if it shares no vnode.
const spareWitnesses = 4

// Witnesses returns the nodes that note how far the data directory of a node has got, sorted. They are its Sharers. If there are none, they
// are some others: a node without vnodes may get some after its directory was copied, and the topology in the copy does not name the other
// replicas of those.
func (t *Topology) Witnesses(incarnation uint64) []uint64 {
	if sharers := t.Sharers(incarnation); len(sharers) > 0 {
		return sharers
	}
	return t.withAdjacent(incarnation, nil, spareWitnesses)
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
