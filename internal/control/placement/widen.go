package placement

import "slices"

// horizon is how many slots are planned ahead. Otherwise an even choice for three replicas could
// make five uneven.
const horizon = 5

// attempts is how often Widen tries to found a ring. If the zones leave little choice, about one in
// two thousand attempts ends with a slot too many in a zone.
const attempts = 8

// Widen gives every vnode more slots, up to width, and does not change present slots. Without a
// current assignment it founds the ring. For every N up to width:
//
//   - The first N slots of a vnode have distinct nodes, in distinct zones if there are that many zones. Otherwise
//     they are spread over all zones as evenly as the nodes allow.
//   - Nodes have the number of these slots that Shares returns, as far as present slots allow it.
//
// First every vnode gets a set of nodes. Then it chooses one of them for each slot, from the last
// slot to the first. Finally, from the first slot to the last, nodes are exchanged with those of
// later slots or with others, until the shares are even.
func Widen(current Assignment, vnodes int, nodes []Node, width int) (Assignment, error) {
	if width > len(nodes) {
		return nil, &TooFewNodesError{Slots: width, Nodes: len(nodes)}
	}
	for attempt := 0; ; attempt++ {
		out, even, err := widen(current, vnodes, nodes, width, attempt)
		// Present slots can forbid that it is even.
		if err != nil || even || len(current) > 0 || attempt == attempts-1 {
			return out, err
		}
	}
}

// widen makes one attempt of Widen, and reports whether all nodes have their shares.
func widen(current Assignment, vnodes int, nodes []Node, width, attempt int) (out Assignment, even bool, _ error) {
	ahead := min(len(nodes), max(width, horizon))
	out = make(Assignment, vnodes)
	padded := make(Assignment, vnodes)
	for v := range out {
		if v < len(current) {
			out[v] = slices.Clone(current[v])
		}
		padded[v] = make([]uint64, ahead)
		copy(padded[v], out[v])
	}
	e, err := newBalancer(padded, nodes, nil)
	if err != nil {
		return nil, false, err
	}
	added := func(p place) bool { return p.slot >= len(out[p.vnode]) }
	set := e.groups[0]
	for s := range ahead {
		for v := range out {
			if p := (place{v, s}); added(p) {
				// For every vnode the search starts at another node. So each node shares vnodes
				// with many others, which then share the work if it is lost.
				e.set(p, e.choose(p, set, v*(s+1)+v/len(nodes)+attempt*(v%7)))
			}
		}
	}
	e.level(set, added)
	e.order(func(v int) int { return len(out[v]) })
	var uses []int
	for n := range ahead {
		uses = append(uses, n+1)
	}
	e.group(uses)
	e.widens, even = true, true
	for n := range width {
		e.level(e.groups[n], func(p place) bool { return p.slot == n && added(p) })
		for v := range out {
			if added(place{v, n}) {
				out[v] = append(out[v], e.nodes[e.slots[v][n]].ID)
			}
		}
		even = even && e.even(e.groups[n])
	}
	return out, even, nil
}

// order exchanges the nodes within each vnode so that the first N slots are even for each N. It leaves a vnode's present slots alone.
func (e *balancer) order(present func(vnode int) int) {
	for e.last = len(e.slots[0]) - 1; e.last > 0; e.last-- {
		e.group([]int{e.last})
		for v := range e.slots {
			if e.last >= present(v) {
				e.chooseLast(v, present(v))
			}
		}
		e.level(e.groups[0], func(p place) bool { return p.slot < e.last && p.slot >= present(p.vnode) })
	}
}

// reorder returns a new ring with the same sets of nodes, in the order that Widen would give them.
func reorder(sets Assignment, nodes []Node) (Assignment, error) {
	e, err := newBalancer(sets, nodes, nil)
	if err != nil {
		return nil, err
	}
	e.order(func(int) int { return 0 })
	return e.assignment(), nil
}

// chooseLast chooses the node for the slot behind a vnode's first slots, which are the only group.
// It takes the node furthest above its share of them, from the slots from on, and in a zone of
// which the first slots have too many or can spare one.
func (e *balancer) chooseLast(v, from int) {
	const spare, needed = 1, 2
	g, slots := e.groups[0], e.slots[v]
	order := func(s int) (zone, above int) {
		z := e.of[slots[s]]
		switch have := e.within(v, g.n+1, z); {
		case have <= g.zone[z].Least:
			zone = needed
		case have <= g.zone[z].Most:
			zone = spare
		}
		above = e.above(g, slots[s])
		if s == g.n {
			above++ // so that it compares with the others as one of the first
		}
		return zone, above
	}
	last := g.n
	zone, above := order(last)
	for s := from; s < g.n; s++ {
		if z, a := order(s); z < zone || z == zone && a > above {
			last, zone, above = s, z, a
		}
	}
	if last != g.n {
		e.give(place{v, last}, slots[g.n])
	}
}
