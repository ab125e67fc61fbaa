package topology

import (
	"cmp"
	"slices"
)

// Sharers returns the other nodes that hold or get a vnode which a node holds or gets, too, sorted. The result must not be changed.
func (t *Topology) Sharers(incarnation uint64) []uint64 {
	h := t.holders
	if h == nil {
		h = &holders{}
	}
	h.sharersOnce.Do(func() { h.sharers = t.findSharers() })
	return h.sharers[incarnation]
}

func (t *Topology) findSharers() map[uint64][]uint64 {
	all, width := map[uint64][]uint64{}, t.Width()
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
		holders = slices.DeleteFunc(holders, func(n uint64) bool { return n == 0 })
		for _, n := range holders {
			known := all[n]
			for _, other := range holders {
				if at, found := slices.BinarySearch(known, other); !found && other != n {
					known = slices.Insert(known, at, other)
					all[n] = slices.Clip(known)
				}
			}
		}
	}
	return all
}

// Neighbours returns the nodes to which a node always has links, sorted: its Sharers, and two more with which it compares its clock.
// Otherwise two wrong clocks in a replica set would outvote the third.
func (t *Topology) Neighbours(incarnation uint64) []uint64 {
	return t.withAdjacent(incarnation, t.Sharers(incarnation), 1)
}

// Observers returns the nodes whose links say whether a node can be reached, sorted. Each is its neighbour, and has it as a neighbour.
// They are its Sharers, which are spread over zones as its replicas are, unless those are too few to agree.
func (t *Topology) Observers(incarnation uint64) []uint64 {
	sharers := t.Sharers(incarnation)
	if len(sharers) >= 2 || t.Lost(incarnation) {
		return sharers
	}
	return slices.DeleteFunc(t.Neighbours(incarnation), func(n uint64) bool { return !slices.Contains(t.Neighbours(n), incarnation) })
}

// withAdjacent returns some sorted nodes together with the next ones before and after a node in the order of incarnations, which wraps
// around. It skips those that it has, and those that are lost.
func (t *Topology) withAdjacent(incarnation uint64, nodes []uint64, each int) []uint64 {
	out := slices.Clone(nodes)
	at, _ := slices.BinarySearchFunc(t.Nodes, incarnation, func(n Node, i uint64) int { return cmp.Compare(n.Incarnation, i) })
	for _, step := range []int{1, len(t.Nodes) - 1} {
		for i, found := 0, 0; i < len(t.Nodes) && found < each; i++ {
			n := &t.Nodes[(at+i*step)%len(t.Nodes)]
			if _, has := slices.BinarySearch(nodes, n.Incarnation); !has && n.Incarnation != incarnation && n.LostEpoch == 0 {
				out, found = append(out, n.Incarnation), found+1
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
