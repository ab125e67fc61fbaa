package placement

import (
	"cmp"
	"slices"
)

// Even assigns slots to some nodes, which need not be those of the current assignment. A 0 in
// current is a slot without a node. uses are the numbers of replicas in use, none of which exceeds
// the number of slots. For each N of them:
//
//   - The first N slots of a vnode are in distinct zones if there are that many zones. Otherwise they
//     are spread over all zones as evenly as the nodes allow.
//   - All nodes have the same number of these slots, or one more. The exception are nodes whose zone
//     forces another share: see Share.
//
// Few slots change: those whose node is gone or whose zones have changed, and those that a node
// with too many gives to one with too few. They can move one after the other without a node having
// two slots of a vnode.
//
// Slots move from nodes above their share to nodes below it, on shortest paths that reduce the cost
// (Harvey, Ladner, Lovász, Tamir, "Semi-matchings for bipartite graphs and load balancing", 2006).
func Even(current Assignment, nodes []Node, uses []int) (Assignment, error) {
	e, err := newBalancer(current, nodes, uses)
	if err != nil {
		return nil, err
	}
	for v := range e.slots {
		e.repair(v)
	}
	for g := range e.groups {
		e.balance(g)
	}
	return e.assignment(), nil
}

// Split gives every node without slots half of the slots of one other node: of the fullest one from
// which the zones let it take half. It is the cheapest way to add a node, but with a fourth node it
// leaves the shares at 33, 17, 33 and 17%. Apart from that it is like Even.
func Split(current Assignment, nodes []Node, uses []int) (Assignment, error) {
	e, err := newBalancer(current, nodes, uses)
	if err != nil {
		return nil, err
	}
	for v := range e.slots {
		e.repair(v)
	}
	load := e.groups[len(e.groups)-1].load
	for n := range e.nodes {
		if load[n] > 0 {
			continue
		}
		var best []int // the fullest donors
		most := 0
		for donor := range e.nodes {
			if half := load[donor] / 2; half >= max(most, 1) && len(e.takeable(donor, n)) >= half {
				if half > most {
					best = best[:0]
				}
				most = half
				best = append(best, donor)
			}
		}
		if len(best) == 0 {
			continue // the zones allow half of no node
		}
		donor := best[len(best)/2]
		halves := make([]int, len(e.groups))
		for i, before := 0, 0; i < len(halves); i++ {
			halves[i] = (e.groups[i].load[donor] - before) / 2
			before = e.groups[i].load[donor]
		}
		for i, g := range e.groups {
			for _, p := range e.takeable(donor, n) {
				if halves[i] > 0 && p.slot >= g.first && p.slot < g.n {
					e.set(p, n)
					halves[i]--
				}
			}
		}
	}
	return e.assignment(), nil
}

// takeable returns the slots that one node could take from another, beginning at the end of the
// ring.
func (e *balancer) takeable(from, to int) (out []place) {
	for v := len(e.slots) - 1; v >= 0; v-- {
		for s, n := range e.slots[v] {
			if n == from && e.allowed(place{v, s}, to) {
				out = append(out, place{v, s})
			}
		}
	}
	return out
}

// balance brings every node's load of a group to its share, as far as that is possible. It first
// uses slots that move anyway, then others of the group, then those of earlier groups, and at last
// lets nodes change slots within a vnode.
func (e *balancer) balance(group int) {
	g := e.groups[group]
	ofGroup := func(p place) bool { return p.slot >= g.first && p.slot < g.n }
	within := func(p place) bool { return p.slot < g.n }
	for pass, may := range []func(place) bool{func(p place) bool { return ofGroup(p) && e.moved(p) }, ofGroup, within, within} {
		e.swaps = pass == 3
		e.level(g, may)
	}
}

// level brings every node's load of a group to its share, as far as that is possible with slots
// that may move.
func (e *balancer) level(g *group, may func(place) bool) {
	least := func(n int) int { return g.share[e.of[n]].Least }
	most := func(n int) int { return g.share[e.of[n]].Most }
	below := func(n int) bool { return g.load[n] < least(n) }
	nodes := make([]int, len(e.nodes))
	for n := range nodes {
		nodes[n] = n
		for g.load[n] > most(n) && (e.shed(may, []int{n}, below) || e.shed(may, []int{n}, func(n int) bool { return g.load[n] < most(n) })) {
		}
	}
	above := func() []int {
		return slices.DeleteFunc(slices.Clone(nodes), func(n int) bool { return g.load[n] <= least(n) })
	}
	for slices.ContainsFunc(nodes, below) && e.shed(may, above(), below) {
	}
}

// even reports whether every node has its share of a group.
func (e *balancer) even(g *group) bool {
	for n, load := range g.load {
		if s := g.share[e.of[n]]; load < s.Least || load > s.Most {
			return false
		}
	}
	return true
}

// shed lets one of some nodes give up a slot, to a node that takes one. If no slot can go there
// directly, other nodes in between pass on one of theirs. shed searches breadth first for the
// shortest such path over slots that may move, and reports whether there was one.
func (e *balancer) shed(may func(place) bool, from []int, takes func(node int) bool) bool {
	type step struct {
		from int
		by   place
	}
	came := make([]*step, len(e.nodes))
	var queue []int
	unseen := make([][]int, len(e.names)) // by zone
	starts := make([]bool, len(e.nodes))
	for _, n := range from {
		starts[n] = true
	}
	// In each zone, nodes that take a slot come first.
	for _, wanted := range []bool{true, false} {
		for n, zone := range e.of {
			if !starts[n] && takes(n) == wanted {
				unseen[zone] = append(unseen[zone], n)
			}
		}
	}
	// used reports whether the path to a node contains a vnode. Its slots would have changed by
	// then.
	used := func(n, vnode int) bool {
		for s := came[n]; s != nil; s = came[s.from] {
			if s.by.vnode == vnode {
				return true
			}
		}
		return false
	}
	// reach records the path to a node. If the node takes a slot, it makes the moves of the path.
	reach := func(n int, p place, to int) bool {
		came[to] = &step{n, p}
		queue = append(queue, to)
		if !takes(to) {
			return false
		}
		for s := came[to]; s != nil; to, s = s.from, came[s.from] {
			e.give(s.by, to)
		}
		return true
	}
	queue = append(queue, from...)
	for len(queue) > 0 {
		n := queue[0]
		queue = queue[1:]
		e.holds[n] = slices.DeleteFunc(e.holds[n], func(p place) bool { return e.slots[p.vnode][p.slot] != n })
		// Moves of different vnodes can run at the same time, those of one vnode cannot.
		slices.SortStableFunc(e.holds[n], func(a, b place) int { return cmp.Compare(e.moves[a.vnode], e.moves[b.vnode]) })
		for _, p := range e.holds[n] {
			if !may(p) || used(n, p.vnode) {
				continue
			}
			if e.last > 0 {
				if to := e.slots[p.vnode][e.last]; !starts[to] && came[to] == nil && e.allowed(p, to) && reach(n, p, to) {
					return true
				}
				continue
			}
			for zone := range unseen {
				if !e.widens && !e.fits(p, zone, len(e.slots[p.vnode])) {
					continue // not one of its nodes
				}
				left := unseen[zone][:0]
				for _, to := range unseen[zone] {
					if !e.allowed(p, to) {
						left = append(left, to)
						continue
					}
					if reach(n, p, to) {
						return true
					}
				}
				unseen[zone] = left
			}
		}
	}
	return false
}
