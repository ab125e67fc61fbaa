package placement

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

const (
	// setsPerNode bounds the sets that a sweep tries to grow. A ring with many more has them because the limit on moves is reached.
	setsPerNode = 4
	// maxSweeps bounds the sweeps. Those after the first one only collect single vnodes.
	maxSweeps = 4
)

// consolidation reduces the number of replica sets of a balanced assignment.
//
// A sweep takes the most promising set, and grows it until one of its nodes has no slot outside it (grow.go). The vnodes of that set are
// then settled, and the sweep takes the next set. Each set uses up a node, so a sweep that nothing hinders leaves at most as many sets as
// nodes. Where all nodes of a set have the same share, it uses up all of them at once: twelve nodes in three zones form four sets.
type consolidation struct {
	*balancer
	regional bool
	// slack is how far from its share a node may get if slots are weighed.
	slack int
	// A set is the nodes of a vnode's first width slots. Those before first do not change.
	first, width int
	// cost is how much moves, in slots or in their weight. A sweep that exceeds limit is taken back.
	cost, limit int
	manner      manner

	// A set is identified by the sum of its nodes' salts (Zobrist hashing). A collision would only make a plan worse.
	salts []uint64 // by node
	setOf []uint64 // by vnode
	// sizes has the number of vnodes of each set, and sizesBefore that at the beginning.
	sizes, sizesBefore map[uint64]int

	settled []bool // by vnode
	open    []int  // by node: its slots in vnodes that are not settled
	// journal has the changes of the present sweep.
	journal []change
}

// manner says how far a sweep grows its sets.
type manner int

const (
	// A thorough sweep grows each set in full. That gives the best result, but only at its end: growing one set may break others up.
	thorough manner = iota
	// A thrifty sweep keeps only the steps that make sets disappear, so it gains something within any limit.
	thrifty
)

// change says which node had a slot before.
type change struct {
	place
	from int
}

func newConsolidation(c Copysets, current, next Assignment) (*consolidation, error) {
	nodes := slices.Clone(c.Nodes)
	s := &consolidation{regional: !c.Layout.IsZero()}
	if s.regional {
		for i, n := range nodes {
			nodes[i].Zone = n.Region + "/" + n.Zone
		}
	}
	var err error
	if s.balancer, err = newBalancer(current, nodes, c.Uses); err != nil {
		return nil, err
	}
	index := make(map[uint64]int, len(nodes))
	random := rand.NewPCG(0, 0)
	for i, n := range s.nodes {
		index[n.ID] = i
		s.salts = append(s.salts, random.Uint64())
	}
	for v, ids := range next {
		for slot, id := range ids {
			if n, ok := index[id]; ok && n != s.slots[v][slot] {
				s.set(place{v, slot}, n)
			}
		}
	}
	if differ(c.Weights) {
		s.weigh = newWeighing(s.balancer, c.Uses, c.Weights)
		s.slack = s.weigh.total / len(nodes) / (2 * slackParts) // half of what makes Weighted move slots
	}
	if s.regional {
		s.divideByRegion(c.Layout)
	}
	for v, slots := range s.slots {
		for slot := range slots {
			s.cost += s.costOf(place{v, slot}, slots[slot])
		}
	}
	return s, nil
}

// divideByRegion gives zones and nodes the bounds and shares that they have within their regions.
func (s *consolidation) divideByRegion(l quorum.Layout) {
	for _, g := range s.groups {
		clear(g.zone)
		clear(g.share)
		for name, slots := range l.Regions(g.n) {
			var nodes []Node
			var zoneOf []int
			for i, n := range s.nodes {
				if n.Region == name {
					nodes, zoneOf = append(nodes, n), append(zoneOf, s.of[i])
				}
			}
			z := newZones(nodes)
			bounds, shares := z.bounds(slots.Len()), z.shares(len(s.slots), slots.Len())
			for i, zone := range zoneOf {
				g.zone[zone], g.share[zone] = bounds[z.of[i]], shares[z.of[i]]
			}
		}
	}
	if w := s.weigh; w != nil {
		held := make([]int, len(s.names))
		for n, zone := range s.of {
			held[zone] += w.held[n]
		}
		for n, zone := range s.of {
			w.due[n] = held[zone] / s.size[zone]
		}
	}
}

// complete reports whether every slot has a node.
func (s *consolidation) complete() bool {
	return !slices.ContainsFunc(s.slots, func(slots []int) bool { return slices.Contains(slots, none) })
}

// weightOf returns the weight of a slot, or 1 if slots are counted.
func (s *consolidation) weightOf(p place) int {
	if s.weigh == nil {
		return 1
	}
	return s.weigh.slots[p.vnode][p.slot]
}

// costOf returns what moves if a slot ends at a node.
func (s *consolidation) costOf(p place, node int) int {
	if node == s.was[p.vnode][p.slot] {
		return 0
	}
	return s.weightOf(p)
}

// allowance returns how much Copysets.Place may move.
func (s *consolidation) allowance() int {
	gains, orphaned := make([]int, len(s.nodes)), 0
	for v, slots := range s.slots {
		for slot, n := range slots {
			weight := s.weightOf(place{v, slot})
			gains[n] += weight
			if was := s.was[v][slot]; was == none {
				orphaned += weight
			} else {
				gains[was] -= weight
			}
		}
	}
	least := 0
	for _, gain := range gains {
		least += max(gain, 0)
	}
	return max(s.cost, least+least/2+orphaned)
}

// consolidate reduces the sets of each N in use, of the smallest first, and reports whether it did. It does not change the slots before
// first. An N below 3 gets no turn of its own: its sets are parts of the larger ones, and few if those are.
func (s *consolidation) consolidate(first, limit int) (fewer bool) {
	width := s.groups[len(s.groups)-1].n
	for _, g := range s.groups {
		if g.n <= max(first, 1) || g.n < min(3, width) {
			continue
		}
		s.first, s.width = first, g.n
		s.countSets()
		before := len(s.sizes)
		// Exchanges that cost nothing come first. Otherwise the first sets could spend the moves that are allowed for a smaller gain.
		if limit != math.MaxInt {
			s.sweeps(s.cost, thrifty)
		}
		s.sweeps(limit, thorough)
		s.sweeps(limit, thrifty)
		fewer, first = fewer || len(s.sizes) < before, g.n
	}
	return fewer
}

// sweeps sweeps until that leaves no fewer sets. It takes back the last sweep.
func (s *consolidation) sweeps(limit int, m manner) {
	s.limit, s.manner = limit, m
	for range maxSweeps {
		s.journal = s.journal[:0]
		sets, cost := len(s.sizes), s.cost
		if s.sweep(); s.cost > limit || len(s.sizes) > sets || len(s.sizes) == sets && s.cost >= cost {
			s.undo(0)
			return
		}
	}
}

func (s *consolidation) countSets() {
	identify := func(slots []int) (set uint64) {
		for _, n := range slots[:s.width] {
			if n != none {
				set += s.salts[n]
			}
		}
		return set
	}
	s.setOf, s.sizes, s.sizesBefore = make([]uint64, len(s.slots)), map[uint64]int{}, map[uint64]int{}
	for v := range s.slots {
		s.setOf[v] = identify(s.slots[v])
		s.sizes[s.setOf[v]]++
		s.sizesBefore[identify(s.was[v])]++
	}
}

// sweep grows one set after the other.
func (s *consolidation) sweep() {
	s.settled, s.open = make([]bool, len(s.slots)), make([]int, len(s.nodes))
	for _, slots := range s.slots {
		for _, n := range slots[:s.width] {
			s.open[n]++
		}
	}
	// The scores are those that the nodes had when they were last looked at. They mostly fall, so only the best one is checked again.
	scores := make([]int, len(s.nodes))
	for n := range scores {
		_, scores[n] = s.bestSet(n)
	}
	for left := setsPerNode * len(s.nodes); left > 0 && s.cost <= s.limit; {
		best := slices.Max(scores)
		if best == 0 {
			return
		}
		n := slices.Index(scores, best)
		vnode, score := s.bestSet(n)
		if scores[n] = score; score < best {
			continue
		}
		set := s.setOf[vnode]
		s.grow(vnode)
		s.settle(set, n)
		left--
	}
}

// bestSet returns a vnode of the most promising open set of a node. The score adds the vnodes that the set has or had, which
// need not move, to those that it could have.
func (s *consolidation) bestSet(node int) (vnode, score int) {
	for _, p := range s.holds[node] {
		if !s.isOpen(p, node) {
			continue
		}
		room := len(s.slots)
		for _, n := range s.slots[p.vnode][:s.width] {
			room = min(room, s.open[n])
		}
		set := s.setOf[p.vnode]
		if is := max(s.sizes[set], s.sizesBefore[set]) + room; is > score {
			vnode, score = p.vnode, is
		}
	}
	return vnode, score
}

// isOpen reports whether a node has a slot in a set, and the vnode is not settled.
func (s *consolidation) isOpen(p place, node int) bool {
	return p.slot < s.width && s.slots[p.vnode][p.slot] == node && !s.settled[p.vnode]
}

// openSlots returns the slots of a node for which isOpen holds, in the order of the ring.
func (s *consolidation) openSlots(node int) []place {
	held := slices.DeleteFunc(s.holds[node], func(p place) bool { return s.slots[p.vnode][p.slot] != node })
	slices.SortFunc(held, func(a, b place) int { return cmp.Compare(a.vnode, b.vnode) })
	s.holds[node] = slices.Compact(held)
	return slices.DeleteFunc(slices.Clone(s.holds[node]), func(p place) bool { return !s.isOpen(p, node) })
}

// settle settles the vnodes of a set, given one of its nodes.
func (s *consolidation) settle(set uint64, member int) {
	for _, p := range s.openSlots(member) {
		if s.setOf[p.vnode] == set {
			s.settled[p.vnode] = true
			for _, n := range s.slots[p.vnode][:s.width] {
				s.open[n]--
			}
		}
	}
}

// setWith returns the set that a vnode would have if a slot went to a node.
func (s *consolidation) setWith(p place, node int) uint64 {
	return s.setOf[p.vnode] - s.salts[s.slots[p.vnode][p.slot]] + s.salts[node]
}

// move is transfer for an open slot, in a way that undo can take back.
func (s *consolidation) move(p place, to int) {
	if home := s.home(p, to); home != p {
		there := s.slots[p.vnode][home.slot]
		s.journal = append(s.journal, change{home, there})
		s.assign(home, to)
		to = there
	}
	s.journal = append(s.journal, change{p, s.slots[p.vnode][p.slot]})
	s.assign(p, to)
}

// undo takes back the moves until the journal has a length.
func (s *consolidation) undo(length int) {
	for _, c := range slices.Backward(s.journal[length:]) {
		s.assign(c.place, c.from)
	}
	s.journal = s.journal[:length]
}

func (s *consolidation) assign(p place, to int) {
	from, old := s.slots[p.vnode][p.slot], s.setOf[p.vnode]
	if s.sizes[old]--; s.sizes[old] == 0 {
		delete(s.sizes, old)
	}
	s.setOf[p.vnode] = s.setWith(p, to)
	s.sizes[s.setOf[p.vnode]]++
	s.cost += s.costOf(p, to) - s.costOf(p, from)
	s.open[from]--
	s.open[to]++
	s.set(p, to)
}

// mayTake reports whether zones and regions allow a slot to go to a node.
func (s *consolidation) mayTake(p place, to int) bool {
	// A node that returns to a vnode gets its former slot, which is in another region if the setting regions has changed.
	inRegion := func(q place) bool { return s.nodes[s.slots[q.vnode][q.slot]].Region == s.nodes[to].Region }
	return p.slot >= s.first && (!s.regional || inRegion(p) && inRegion(s.home(p, to))) && s.takes(p, to)
}

// keepsShare reports whether a node that gets some slots and gives others away stays within its share, or gets no further from it.
func (s *consolidation) keepsShare(node int, gets, gives []place) bool {
	gain := func(within int) (sum int) {
		for _, p := range gets {
			if p.slot < within {
				sum += s.weightOf(p)
			}
		}
		for _, p := range gives {
			if p.slot < within {
				sum -= s.weightOf(p)
			}
		}
		return sum
	}
	if s.weigh != nil {
		before := s.weigh.above(node)
		after := before + gain(quorum.MaxN)
		return max(after, -after) <= max(before, -before, s.slack)
	}
	for _, g := range s.groups {
		share, gained := g.share[s.of[node]], gain(g.n)
		if after := g.load[node] + gained; gained > 0 && after > share.Most || gained < 0 && after < share.Least {
			return false
		}
	}
	return true
}
