package placement

import (
	"cmp"
	"slices"
)

// place is a slot of a vnode.
type place struct{ vnode, slot int }

// group is the slots that one of the numbers of replicas in use has in addition to the previous
// one.
type group struct {
	first, n int // slots first to n-1
	zone     []Bounds
	share    []Share // by zone
	load     []int   // by node, of the first n slots
}

// balancer holds an assignment while it is being balanced. Nodes and zones are indexes. A slot without a
// node has none.
type balancer struct {
	*zones
	nodes  []Node
	slots  [][]int
	was    [][]int // slots at the beginning
	moves  []int   // by vnode: how many of its slots have changed
	groups []*group
	// holds are the slots of each node, and some that it has given away since.
	holds [][]place
	// swaps is set once nodes may change to another slot of a vnode.
	swaps bool
	// widens is set while a slot may exchange its node with a later slot. If last is set, it may do
	// so only with that slot.
	widens bool
	last   int
	// weigh is set if slots are weighed instead of counted.
	weigh *weighing
}

const none = -1

func newBalancer(current Assignment, nodes []Node, uses []int) (*balancer, error) {
	sorted := slices.SortedFunc(slices.Values(nodes), func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	e := &balancer{zones: newZones(sorted), nodes: sorted, slots: make([][]int, len(current)), holds: make([][]place, len(nodes))}
	index := make(map[uint64]int, len(nodes))
	for i, n := range sorted {
		index[n.ID] = i
	}
	width := 0
	for v, ids := range current {
		e.slots[v] = make([]int, len(ids))
		width = max(width, len(ids))
		for s, id := range ids {
			e.slots[v][s] = none
			if n, ok := index[id]; ok {
				e.slots[v][s] = n
				e.holds[n] = append(e.holds[n], place{v, s})
			}
		}
	}
	if width > len(nodes) {
		return nil, &TooFewNodesError{Slots: width, Nodes: len(nodes)}
	}
	e.moves = make([]int, len(e.slots))
	for _, slots := range e.slots {
		e.was = append(e.was, slices.Clone(slots))
	}
	e.group(append(slices.Clone(uses), width)) // slots that no namespace uses yet need nodes, too
	return e, nil
}

// group divides the slots into groups by the numbers of replicas in use.
func (e *balancer) group(uses []int) {
	slices.Sort(uses)
	e.groups = nil
	first := 0
	for _, n := range slices.Compact(uses) {
		g := &group{first: first, n: n, zone: e.bounds(n), share: e.shares(len(e.slots), n), load: make([]int, len(e.nodes))}
		for _, slots := range e.slots {
			for _, node := range slots[:n] {
				if node != none {
					g.load[node]++
				}
			}
		}
		e.groups = append(e.groups, g)
		first = n
	}
}

// groupOf returns the index of a slot's group.
func (e *balancer) groupOf(p place) int {
	return slices.IndexFunc(e.groups, func(g *group) bool { return p.slot < g.n })
}

func (e *balancer) assignment() Assignment {
	out := make(Assignment, len(e.slots))
	for v, slots := range e.slots {
		for _, n := range slots {
			out[v] = append(out[v], e.nodes[n].ID)
		}
	}
	return out
}

// set gives a slot another node, or none.
func (e *balancer) set(p place, node int) {
	old := e.slots[p.vnode][p.slot]
	was := e.moved(p)
	e.slots[p.vnode][p.slot] = node
	switch now := e.moved(p); {
	case now && !was:
		e.moves[p.vnode]++
	case was && !now:
		e.moves[p.vnode]--
	}
	if node != none {
		e.holds[node] = append(e.holds[node], p)
	}
	e.weigh.moved(p, old, node)
	for _, g := range e.groups {
		if p.slot >= g.n {
			continue
		}
		if old != none {
			g.load[old]--
		}
		if node != none {
			g.load[node]++
		}
	}
}

// give gives a slot another node. If a later slot has that node, the two exchange their nodes.
func (e *balancer) give(p place, node int) {
	if at := slices.Index(e.slots[p.vnode], node); at >= 0 {
		e.set(place{p.vnode, at}, e.slots[p.vnode][p.slot])
	}
	e.set(p, node)
}

// moved reports whether a slot has another node than at the beginning.
func (e *balancer) moved(p place) bool {
	return e.slots[p.vnode][p.slot] != e.was[p.vnode][p.slot]
}

// within counts how many of a vnode's first n slots lie in a zone.
func (e *balancer) within(vnode, n, zone int) (count int) {
	for _, node := range e.slots[vnode][:n] {
		if node != none && e.of[node] == zone {
			count++
		}
	}
	return count
}

// repair gives nodes to the slots of a vnode that have none, and other nodes to slots of zones with
// too many. Two nodes of a vnode cannot exchange their slots, so another slot may have to move for
// the zones to be right.
func (e *balancer) repair(v int) {
	e.fill(v)
	for s := len(e.was[v]) - 1; s >= 0 && !e.fair(v); s-- {
		for i, n := range e.was[v] {
			e.set(place{v, i}, n)
		}
		e.set(place{v, s}, none)
		e.fill(v)
	}
	if !slices.Contains(e.slots[v], none) {
		return
	}
	// The zones would need two nodes to exchange their slots. So all nodes stay where they are, and
	// others take the slots of those that are gone.
	for s, n := range e.was[v] {
		e.set(place{v, s}, n)
	}
	for n := range e.nodes {
		if s := slices.Index(e.slots[v], none); s >= 0 && !slices.Contains(e.slots[v], n) {
			e.set(place{v, s}, n)
		}
	}
}

// fair reports whether a vnode's slots are in the right zones.
func (e *balancer) fair(v int) bool {
	for _, g := range e.groups {
		for zone, b := range g.zone {
			if have := e.within(v, g.n, zone); have < b.Least || have > b.Most {
				return false
			}
		}
	}
	return true
}

// fill does what repair does, as far as that is possible with the fewest moves.
func (e *balancer) fill(v int) {
	for _, g := range e.groups {
		for zone, b := range g.zone {
			for e.within(v, g.n, zone) > b.Most && e.drop(v, g, func(z int) bool { return z == zone }) {
			}
		}
		lacks := 0
		for zone, b := range g.zone {
			lacks += max(0, b.Least-e.within(v, g.n, zone))
		}
		for _, node := range e.slots[v][g.first:g.n] {
			if node == none {
				lacks--
			}
		}
		for lacks > 0 && e.drop(v, g, func(z int) bool { return e.within(v, g.n, z) > g.zone[z].Least }) {
			lacks--
		}
		for s := g.first; s < g.n; s++ {
			if e.slots[v][s] != none {
				continue
			}
			n := e.choose(place{v, s}, g, v)
			if behind := slices.Index(e.slots[v], n); behind >= 0 {
				e.set(place{v, behind}, none)
			}
			e.set(place{v, s}, n)
		}
	}
}

// drop takes a slot of a group away from the fullest node in some zones.
func (e *balancer) drop(v int, g *group, from func(zone int) bool) bool {
	drop := none
	for s := g.first; s < g.n; s++ {
		if n := e.slots[v][s]; n != none && from(e.of[n]) && (drop == none || e.load(g, n) > e.load(g, e.slots[v][drop])) {
			drop = s
		}
	}
	if drop == none {
		return false
	}
	e.set(place{v, drop}, none)
	return true
}

// choose returns the best node for a slot of a group. It has no slot of the vnode, and is in a zone
// that the vnode needs, or else in one that it may use, or else in any. Of these it is the node
// furthest below its share, and of equals the first from start on. If only later slots have nodes
// of such zones, choose takes one of those.
func (e *balancer) choose(p place, g *group, start int) int {
	const usable, full = 1, 2
	state := make([]int, len(e.names))
	for zone, b := range g.zone {
		switch have := e.within(p.vnode, g.n, zone); {
		case have < b.Least:
		case have < b.Most:
			state[zone] = usable
		default:
			state[zone] = full
		}
	}
	best, rank := none, 0
	for i := range e.nodes {
		n := (i + start) % len(e.nodes)
		r := 2 * state[e.of[n]]
		better := func() bool {
			return best == none || r < rank || r == rank && e.above(g, n) < e.above(g, best)
		}
		named := r == 0 && e.named(p, n)
		if !named && !better() {
			continue
		}
		if named || e.named(p, n) {
			switch at := slices.Index(e.slots[p.vnode], n); {
			case at < 0 && r == 0 && !e.others(p, e.of[n]) && e.inTurn(p, n):
				r-- // now, before another slot prevents it
			case at < g.n || state[e.of[n]] == full:
				continue
			default:
				r++
			}
		}
		if better() {
			best, rank = n, r
		}
	}
	return best
}

// load is how many slots a node has up to and including a group, or what all its slots weigh.
func (e *balancer) load(g *group, n int) int {
	if e.weigh != nil {
		return e.weigh.held[n]
	}
	return g.load[n]
}

// above is by how much a node exceeds its share.
func (e *balancer) above(g *group, n int) int {
	if e.weigh != nil {
		return e.weigh.above(n)
	}
	return g.load[n] - g.share[e.of[n]].Most
}

// named reports whether a node has a slot of the vnode, or had another one at the beginning, in
// which case it would move without need.
func (e *balancer) named(p place, node int) bool {
	at := slices.Index(e.was[p.vnode], node)
	return at >= 0 && at != p.slot || slices.Contains(e.slots[p.vnode], node)
}

// others reports whether a zone has nodes without a slot of the vnode.
func (e *balancer) others(p place, zone int) bool {
	for n, z := range e.of {
		if z == zone && !e.named(p, n) {
			return true
		}
	}
	return false
}

// inTurn reports whether the slots of a vnode can move one after the other, without a node having
// two of them, if a slot goes to a node.
func (e *balancer) inTurn(p place, node int) bool {
	to := slices.Clone(e.slots[p.vnode])
	to[p.slot] = node
	return e.inOrder(p.vnode, to)
}

// inOrder is inTurn for all slots of a vnode.
func (e *balancer) inOrder(vnode int, to []int) bool {
	from := slices.Clone(e.was[vnode])
	for s, n := range to {
		if n == none {
			from[s] = none // a node without a slot of the vnode will get it
		}
	}
	_, all := turns(from, to)
	return all
}

// Turns returns the slots of a vnode that get another node, in an order in which they can move
// without a node having two slots. The assignments of this package always allow such an order.
// Otherwise, the slots that cannot move come last.
func Turns(from, to []uint64) []int {
	at := slices.Clone(from)
	order, _ := turns(at, to)
	for s, n := range to {
		if at[s] != n {
			order = append(order, s)
		}
	}
	return order
}

// turns does the work of Turns, and reports whether all slots can move. It changes from.
func turns[N comparable](from, to []N) (order []int, all bool) {
	for left := len(to); ; {
		before := left
		left = 0
		for s, n := range to {
			switch {
			case from[s] == n:
			case slices.Contains(from, n):
				left++
			default:
				from[s] = n
				order = append(order, s)
			}
		}
		if left == 0 || left == before {
			return order, left == 0
		}
	}
}

// allowed reports whether a slot may go to another node.
func (e *balancer) allowed(p place, to int) bool {
	slots := e.slots[p.vnode]
	until := len(slots)
	if at := slices.Index(slots, to); at > p.slot && (e.widens || e.last > 0) {
		until = at // the two exchange their nodes, so groups that contain both do not change
	} else if e.named(p, to) && !(e.swaps && !slices.Contains(slots, to) && e.inTurn(p, to)) {
		return false
	}
	return e.fits(p, e.of[to], until)
}

// fits reports whether a slot may go to a node of a zone: then no group that ends at slot until or
// before has too few nodes of one zone or too many of the other.
func (e *balancer) fits(p place, zone, until int) bool {
	old := e.of[e.slots[p.vnode][p.slot]]
	if old == zone {
		return true
	}
	for _, g := range e.groups {
		if p.slot < g.n && g.n <= until && (e.within(p.vnode, g.n, old) <= g.zone[old].Least || e.within(p.vnode, g.n, zone) >= g.zone[zone].Most) {
			return false
		}
	}
	return true
}
