package placement

import (
	"cmp"
	"slices"
)

const (
	// Nothing moves while no node is off its share by more than mean/slackParts, or no step gains
	// as much. Otherwise all steps are made that gain mean/fineParts. The gap between the two is
	// how much weights can change before anything moves again.
	slackParts, fineParts = 20, 200
	// A slot weighs at least the slots' mean/lightParts, so that empty vnodes are spread, too.
	lightParts = 64
)

// Weighted is like Even, but gives nodes the same weight instead of the same number of slots.
// weights[i][v] is the weight of vnode v for the namespace with N=uses[i], on each of its first N
// slots. If all vnodes weigh the same, it is Even. The rules for zones are the same. With one N in
// use:
//
//   - No node is off its share by more than the weight of the heaviest vnode and a twentieth of the nodes' mean. In a
//     single zone, the fuller of two nodes otherwise has a vnode that the other one lacks, and moving it gains more than
//     that. With several zones, tests have found nothing worse.
//   - If anything had to move, a node exceeds another one that could take one of its slots by at most the lightest of
//     these slots and a two hundredth of the mean.
//
// The result is stable. Slots that have to move go where they are needed. Apart from these, nothing
// moves until a step gains a twentieth of the nodes' mean. So nothing moves again while weights
// change by a few percent.
//
// Slots move one by one from nodes above their share to those furthest below. If possible, they
// neither take the one below its share nor the other above it, so that little more moves than
// necessary. Each step reduces the sum of the squares of the nodes' differences from their shares,
// so the algorithm ends.
func Weighted(current Assignment, nodes []Node, uses []int, weights [][]uint64) (Assignment, error) {
	if !differ(weights) {
		return Even(current, nodes, uses)
	}
	e, err := newBalancer(current, nodes, uses)
	if err != nil {
		return nil, err
	}
	w := newWeighing(e, uses, weights)
	e.weigh = w
	vnodes := make([]int, len(e.slots))
	for v := range vnodes {
		vnodes[v] = v
	}
	slices.SortStableFunc(vnodes, func(a, b int) int { return cmp.Compare(w.slots[b][0], w.slots[a][0]) })
	for _, v := range vnodes {
		e.repair(v)
	}
	mean := w.total / len(nodes)
	e.balanceByWeight(e.moved, max(1, mean/fineParts))
	if e.worthwhile(mean / slackParts) {
		e.balanceByWeight(func(place) bool { return true }, max(1, mean/fineParts))
	}
	return e.assignment(), nil
}

// differ reports whether any two vnodes have different weights.
func differ(weights [][]uint64) bool {
	return slices.ContainsFunc(weights, func(w []uint64) bool { return len(slices.Compact(slices.Clone(w))) > 1 })
}

// weighing has the weights of the slots of a balancer.
type weighing struct {
	slots [][]int // by vnode and slot
	total int
	// typical is the mean of the slots, lightest the least.
	typical, lightest int
	// held is what each node has, and due what it should have.
	held, due []int
}

func newWeighing(e *balancer, uses []int, weights [][]uint64) *weighing {
	width := e.groups[len(e.groups)-1].n
	w := &weighing{held: make([]int, len(e.nodes)), due: make([]int, len(e.nodes))}
	// The unit is such that the sum of all weights, times the number of nodes, fits in an int.
	most := 0.0
	for _, of := range weights {
		most += float64(slices.Max(of))
	}
	unit := uint64(most*float64(width*len(e.slots))*float64(len(e.nodes))/(1<<60)) + 1
	for v := range e.slots {
		slots := make([]int, width)
		for s := range slots {
			for i, n := range uses {
				if s < n {
					slots[s] += int(weights[i][v] / unit)
				}
			}
			w.total += slots[s]
		}
		w.slots = append(w.slots, slots)
	}
	w.typical = w.total / (width * len(e.slots))
	w.lightest = max(1, w.typical/lightParts)
	// layer is how much more each slot up to a group weighs than the slots of the next group.
	layer := make([]int, len(e.groups))
	w.total = 0
	for v, slots := range w.slots {
		for s := range slots {
			slots[s] = max(slots[s], w.lightest)
			w.total += slots[s]
			w.moved(place{v, s}, none, e.slots[v][s])
		}
		for i, g := range e.groups {
			layer[i] += slots[g.n-1]
			if g.n < width {
				layer[i] -= slots[g.n]
			}
		}
	}
	least, all := make([]int, len(e.names)), make([]int, len(e.names))
	for i, g := range e.groups {
		for zone, b := range g.zone {
			least[zone] += layer[i] * b.Least
			all[zone] += layer[i] * b.Most
		}
	}
	parts := e.divide(least, all, w.total)
	for n, zone := range e.of {
		w.due[n] = parts[zone].all / parts[zone].among
	}
	return w
}

// moved records that a slot goes from one node to another. Both may be none.
func (w *weighing) moved(p place, from, to int) {
	if w == nil {
		return
	}
	if from != none {
		w.held[from] -= w.slots[p.vnode][p.slot]
	}
	if to != none {
		w.held[to] += w.slots[p.vnode][p.slot]
	}
}

// above is by how much a node exceeds its share.
func (w *weighing) above(n int) int { return w.held[n] - w.due[n] }

// worthwhile reports whether some node is off its share by more than slack, and a step from or to
// it gains as much.
func (e *balancer) worthwhile(slack int) bool {
	for n := range e.nodes {
		if off := e.weigh.above(n); max(off, -off) > slack {
			if _, _, ok := e.step(n, func(place) bool { return true }, slack+1); ok {
				return true
			}
		}
	}
	return false
}

// balanceByWeight makes steps with slots that may move until none gains enough.
func (e *balancer) balanceByWeight(may func(place) bool, worth int) {
	order := make([]int, len(e.nodes))
	for n := range order {
		order[n] = n
	}
	for again := true; again; {
		again = false
		slices.SortStableFunc(order, func(a, b int) int {
			return cmp.Compare(max(e.weigh.above(b), -e.weigh.above(b)), max(e.weigh.above(a), -e.weigh.above(a)))
		})
		for _, n := range order {
			for {
				p, to, ok := e.step(n, may, worth)
				if !ok {
					break
				}
				e.transfer(p, to)
				again = true
			}
		}
	}
}

// step returns the slot that a node should give to another one, or take from it, if that gains
// enough. The gain is by how much the worse of the two gets closer to the other.
func (e *balancer) step(n int, may func(place) bool, worth int) (_ place, to int, ok bool) {
	w := e.weigh
	gives := w.above(n) > 0
	apart := func(m int) int {
		if gives {
			return w.above(n) - w.above(m)
		}
		return w.above(m) - w.above(n)
	}
	tried := make([]bool, len(e.nodes))
	tried[n] = true
	for {
		other := none
		for m := range e.nodes {
			if !tried[m] && (other == none || apart(m) > apart(other)) {
				other = m
			}
		}
		if other == none || apart(other)-w.lightest < worth {
			return place{}, none, false
		}
		tried[other] = true
		from, to := other, n
		if gives {
			from, to = n, other
		}
		if p, ok := e.pick(from, to, may, apart(other)-worth); ok {
			return p, to, true
		}
	}
}

// pick returns the slot that one node should take from another, of those that weigh at most most.
// It prefers slots that bring neither node past its share, or only by a typical slot, and otherwise
// takes the lightest. Of the preferred ones it takes the slot that also evens out the nodes'
// numbers of slots best, because the number of requests follows from these.
func (e *balancer) pick(from, to int, may func(place) bool, most int) (best place, ok bool) {
	w := e.weigh
	fits := min(most, max(w.typical, min(w.above(from), -w.above(to))))
	ideal := fits
	if more := e.more(from) - e.more(to); more > 0 {
		ideal = min(fits, (w.above(from)-w.above(to))/more)
	}
	best = place{none, none}
	e.holds[from] = slices.DeleteFunc(e.holds[from], func(p place) bool { return e.slots[p.vnode][p.slot] != from })
	least := 0 // how far the best one is from the ideal
	for _, p := range e.holds[from] {
		is := w.slots[p.vnode][p.slot]
		if is > most || !may(p) {
			continue
		}
		off := max(is-ideal, ideal-is)
		if is > fits {
			off = fits + is // these come after all that fit
		}
		if best.vnode != none && cmp.Or(cmp.Compare(off, least), cmp.Compare(e.moves[p.vnode], e.moves[best.vnode])) >= 0 {
			continue
		}
		if e.takes(p, to) {
			best, least = p, off
		}
	}
	return best, best.vnode != none
}

// more is by how many slots a node exceeds its share of them.
func (e *balancer) more(n int) int {
	g := e.groups[len(e.groups)-1]
	return g.load[n] - g.share[e.of[n]].Most
}

// takes reports whether a node may be given a slot.
func (e *balancer) takes(p place, to int) bool {
	if slices.Contains(e.slots[p.vnode], to) || !e.fits(p, e.of[to], len(e.slots[p.vnode])) {
		return false
	}
	if !slices.Contains(e.was[p.vnode], to) {
		return true
	}
	after := slices.Clone(e.slots[p.vnode])
	home := e.home(p, to)
	after[p.slot], after[home.slot] = after[home.slot], to
	return e.inOrder(p.vnode, after)
}

// home returns the slot that a node gets if it takes p: its former slot of the vnode, if that
// belongs to the same group. The node that has this slot now then takes p.
func (e *balancer) home(p place, to int) place {
	if at := slices.Index(e.was[p.vnode], to); at >= 0 && e.groupOf(place{p.vnode, at}) == e.groupOf(p) {
		return place{p.vnode, at}
	}
	return p
}

// transfer gives a slot to a node that takes it.
func (e *balancer) transfer(p place, to int) {
	if home := e.home(p, to); home != p {
		there := e.slots[p.vnode][home.slot]
		e.set(home, to)
		to = there
	}
	e.set(p, to)
}
