package placement

import (
	"cmp"
	"slices"
)

// lookahead bounds the slots that are tried for one exchange. The first one nearly always fits, unless slots are weighed.
const lookahead = 256

// growth is the state of one replica set while it grows.
//
// To bring the vnode (a, b, x) into the set (a, b, c), node c takes the slot of x, and gives x one of its own slots outside the set. So both
// keep their shares.
type growth struct {
	*consolidation
	target  uint64
	members []int
	// outside has, for each member, its open slots in other sets when the growth began.
	outside map[int][]place
	// offers has the slots that are left for each kind of exchange, the best one first.
	offers map[exchange][]place
}

// exchange is a kind of exchange: a member takes a slot of a group from an outsider.
type exchange struct{ member, outsider, group int }

// grow brings as many vnodes into the set of a vnode as the limit on moves allows. In a thrifty sweep, it then takes back all steps after the
// one that left the fewest sets.
func (s *consolidation) grow(vnode int) {
	g := &growth{
		consolidation: s, target: s.setOf[vnode], members: slices.Clone(s.slots[vnode][:s.width]),
		outside: map[int][]place{}, offers: map[exchange][]place{},
	}
	for _, m := range g.members {
		g.outside[m] = g.slotsOutside(m)
	}
	keep, sets, cost := len(s.journal), len(s.sizes), s.cost
	for _, v := range g.candidates() {
		before := len(s.journal)
		if !g.pull(v) {
			s.undo(before)
			continue
		}
		if s.cost > s.limit {
			break // the others cost no less
		}
		if cmp.Or(cmp.Compare(len(s.sizes), sets), cmp.Compare(s.cost, cost)) <= 0 {
			keep, sets, cost = len(s.journal), len(s.sizes), s.cost
		}
	}
	if s.manner == thrifty {
		s.undo(keep)
	}
	for _, m := range g.members {
		g.shedRest(m)
	}
}

func (g *growth) slotsOutside(member int) []place {
	return slices.DeleteFunc(g.openSlots(member), func(p place) bool { return g.setOf[p.vnode] == g.target })
}

// overlap counts the members among the nodes of a vnode.
func (g *growth) overlap(nodes []int) (count int) {
	for _, n := range nodes[:g.width] {
		if slices.Contains(g.members, n) {
			count++
		}
	}
	return count
}

// candidates returns the vnodes that could join the set. Those come first whose data the members have already, and then those of small
// sets, which disappear soonest.
func (g *growth) candidates() []int {
	type candidate struct{ vnode, had, has, size int }
	var all []candidate
	for _, m := range g.members {
		for _, p := range g.outside[m] {
			v := p.vnode
			if !slices.ContainsFunc(g.slots[v][:g.first], func(n int) bool { return !slices.Contains(g.members, n) }) {
				all = append(all, candidate{v, g.overlap(g.was[v]), g.overlap(g.slots[v]), g.sizes[g.setOf[v]]})
			}
		}
	}
	slices.SortFunc(all, func(a, b candidate) int {
		return cmp.Or(b.had-a.had, b.has-a.has, a.size-b.size, cmp.Compare(g.setOf[a.vnode], g.setOf[b.vnode]), a.vnode-b.vnode)
	})
	vnodes := make([]int, 0, len(all))
	for _, c := range slices.Compact(all) {
		vnodes = append(vnodes, c.vnode)
	}
	return vnodes
}

// pull gives all slots of a vnode to members, and reports whether that was possible.
func (g *growth) pull(v int) bool {
	if g.overlap(g.slots[v]) == 0 {
		return false // its members have given their slots away meanwhile
	}
	for g.setOf[v] != g.target {
		// Any order would do, but for the zones: of two outsiders, only one may be able to go first.
		taken := false
		for slot := g.first; slot < g.width && !taken; slot++ {
			taken = !slices.Contains(g.members, g.slots[v][slot]) && slices.ContainsFunc(g.members, func(m int) bool { return g.take(place{v, slot}, m) })
		}
		if !taken {
			return false
		}
	}
	return true
}

// take gives a slot of an outsider to a member, in exchange for another one or, if their shares allow it, for nothing.
func (g *growth) take(p place, member int) bool {
	if !g.mayTake(p, member) {
		return false
	}
	outsider, taken := g.slots[p.vnode][p.slot], []place{p}
	kind := exchange{member, outsider, g.groupOf(p)}
	offers, ranked := g.offers[kind]
	if !ranked {
		offers = g.rank(kind)
	}
	usable := func(q place) bool {
		return g.slots[q.vnode][q.slot] == member && g.setOf[q.vnode] != g.target && g.mayTake(q, outsider)
	}
	for len(offers) > 0 && !usable(offers[0]) {
		offers = offers[1:]
	}
	g.offers[kind] = offers
	for _, q := range offers[:min(len(offers), lookahead)] {
		if given := []place{q}; usable(q) && g.keepsShare(member, taken, given) && g.keepsShare(outsider, given, taken) {
			g.move(p, member)
			g.move(q, outsider)
			return true
		}
	}
	if g.keepsShare(member, taken, nil) && g.keepsShare(outsider, nil, taken) {
		g.move(p, member)
		return true
	}
	return false
}

// rank returns the slots that a member could give to an outsider. It prefers those of the same group, then those of vnodes that are
// unlikely to join the set, then those whose vnodes come into a large set that way, and then those that move anyway.
func (g *growth) rank(kind exchange) []place {
	type offer struct {
		place
		otherGroup, overlap, size, cost int
	}
	var all []offer
	for _, q := range g.outside[kind.member] {
		if g.slots[q.vnode][q.slot] == kind.member && g.mayTake(q, kind.outsider) {
			apart := g.groupOf(q) - kind.group
			all = append(all, offer{
				q, max(apart, -apart), g.overlap(g.slots[q.vnode]), g.sizes[g.setWith(q, kind.outsider)],
				g.costOf(q, kind.outsider) - g.costOf(q, kind.member),
			})
		}
	}
	slices.SortFunc(all, func(a, b offer) int {
		return cmp.Or(a.otherGroup-b.otherGroup, a.overlap-b.overlap, b.size-a.size, cmp.Compare(a.cost, b.cost),
			cmp.Compare(g.setOf[a.vnode], g.setOf[b.vnode]), a.vnode-b.vnode)
	})
	out := make([]place, len(all))
	for i, o := range all {
		out[i] = o.place
	}
	return out
}

// shedRest lets a member give away its slots outside the set, if its share allows it to lose all of them. Shares are rounded: with 256
// vnodes on nine nodes, a set of 85 vnodes may have a member with 86 slots, whose last one would need a set of its own.
func (g *growth) shedRest(member int) {
	rest := g.slotsOutside(member)
	if !g.keepsShare(member, nil, rest) {
		return
	}
	before, sets, cost := len(g.journal), len(g.sizes), g.cost
	for _, p := range rest {
		to := none
		for n := range g.nodes {
			if g.open[n] > 0 && !slices.Contains(g.members, n) && g.keepsShare(n, []place{p}, nil) && g.mayTake(p, n) &&
				(to == none || g.sizes[g.setWith(p, n)] > g.sizes[g.setWith(p, to)]) {
				to = n
			}
		}
		if to == none {
			g.undo(before)
			return
		}
		g.move(p, to)
	}
	if g.manner == thrifty && (g.cost > g.limit || cmp.Or(cmp.Compare(len(g.sizes), sets), cmp.Compare(g.cost, cost)) > 0) {
		g.undo(before)
	}
}
