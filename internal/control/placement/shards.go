package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// The strategies treat all vnodes alike, or go by their bytes. A sharded namespace has all its data and load in a few vnodes, which may still
// be empty. So each plan ends with exchanges of slots that even out the replicas of these vnodes. The proposers then follow: if all nodes have
// the same number of replicas, topology.ShardProposers finds the same number of shards for each (Hall's theorem).

const (
	// shardUnit is the weight of a shard of average size. A shard within shardNoise of that counts as average, so that nothing moves for
	// the differences that hashing leaves.
	shardUnit, shardNoise = 16, 2
	// Each shard counts as larger by 1/baseParts of the mean, and at least by baseBytes. So small and unmeasured shards are spread by number.
	baseParts, baseBytes = 8, 64 << 10

	// These are the factors of shardSpread.penalty. A node that has two average shards of a namespace more than another one outweighs
	// the two replica sets that an exchange may add. An uneven sum over all namespaces does not.
	namespaceFactor = 8
	moveFactor      = shardUnit
	setFactor       = 2 * shardUnit * shardUnit
)

// shard is a shard of a namespace, which has the first n slots of a vnode.
type shard struct{ vnode, n, weight int }

// weighShards returns the shards of each sharded namespace.
func weighShards(t *topology.Topology, held Holdings) (namespaces [][]shard) {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if !ns.IsSharded() {
			continue
		}
		vnodes := ns.ShardVnodes.All()
		sizes, mean := make([]float64, len(vnodes)), 0.0
		for j := 0; j < len(vnodes) && held != nil; j++ {
			sizes[j] = float64(held[i][vnodes[j]])
			mean += sizes[j] / float64(len(vnodes))
		}
		base := max(mean/baseParts, baseBytes)
		var shards []shard
		for j, v := range vnodes {
			weight := max(1, int(math.Round(shardUnit*(sizes[j]+base)/(mean+base))))
			if max(weight-shardUnit, shardUnit-weight) <= shardNoise {
				weight = shardUnit
			}
			shards = append(shards, shard{int(v), ns.N, weight})
		}
		namespaces = append(namespaces, shards)
	}
	return namespaces
}

// ShardEvenness measures, for each sharded namespace, how evenly an assignment gives the replicas of its shards to some nodes.
func ShardEvenness(t *topology.Topology, a Assignment, nodes []Node, held Holdings) []Evenness {
	return topology.Convert(weighShards(t, held), func(shards []shard) Evenness {
		has := map[uint64]float64{}
		for _, sh := range shards {
			for _, node := range a[sh.vnode][:sh.n] {
				has[node] += float64(sh.weight)
			}
		}
		return evennessOf(topology.Convert(nodes, func(n Node) float64 { return has[n.ID] }))
	})
}

// shardPlan is the result of a strategy, whose shards are still to be spread.
type shardPlan struct {
	// Copysets has the nodes and the rules. Its weights only choose the cheaper of two exchanges.
	Copysets
	current, next Assignment
	namespaces    [][]shard
	// first is the first slot that may change. keepsSets is set if there should be few replica sets.
	first     int
	keepsSets bool
}

// spread returns the assignment with the shards spread evenly. Each node keeps its number of slots for each N in use, and each vnode keeps
// to the zones and regions. The vnodes of namespaces with one partition are not exchanged, because they may be as large as all shards.
func (p shardPlan) spread(t *topology.Topology) (Assignment, error) {
	if len(p.namespaces) == 0 {
		return p.next, nil
	}
	c, err := newConsolidation(p.Copysets, p.current, p.next)
	if err != nil || !c.complete() {
		return p.next, err
	}
	c.first, c.width = p.first, len(p.next[0])
	c.countSets()
	c.settled, c.open = make([]bool, len(c.slots)), make([]int, len(c.nodes))
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; ns.HasOnePartition() {
			c.settled[t.VnodeOf(ns, nil)] = true
		}
	}
	s := newShardSpread(c, p.namespaces)
	if p.keepsSets {
		s.setFactor = setFactor
		s.descend(exchangeSets)
		s.descend(exchangeSets, exchangeSlots)
	} else {
		s.descend(exchangeSlots)
	}
	return s.assignment(), nil
}

// shardSpread is a local search. Each step reduces a penalty, so it ends. The penalty adds up:
//
//   - the squares of the nodes' loads, for each namespace. That is least if the loads are even;
//   - the same for the sum of all namespaces, so that those with few shards do not all choose the same nodes;
//   - the weights of the shards that move;
//   - the number of replica sets.
type shardSpread struct {
	*consolidation
	// shards has those of each vnode, and total the load of each node by all of them.
	shards [][]loadedShard
	total  []int
	// penalty lacks the part for the sets.
	penalty, setFactor int
	// shifts has what a step has changed of the loads so far.
	shifts []shift
}

// loadedShard is a shard with the load of each node by its namespace.
type loadedShard struct {
	shard
	load []int
}

// shift is a slot that goes from one node to another.
type shift struct {
	place
	from, to int
}

// exchangeKind says how much two vnodes exchange in one step.
type exchangeKind int

const (
	// exchangeSlots exchanges one node of each vnode.
	exchangeSlots exchangeKind = iota
	// exchangeSets exchanges as many nodes as possible. If these are all, no replica set is added.
	exchangeSets
)

// shardStep is an exchange that begins with two slots, with its penalty and with what the whole plan then moves.
type shardStep struct {
	kind          exchangeKind
	own, other    place
	penalty, cost int
}

func newShardSpread(c *consolidation, namespaces [][]shard) *shardSpread {
	s := &shardSpread{consolidation: c, shards: make([][]loadedShard, len(c.slots)), total: make([]int, len(c.nodes))}
	for _, shards := range namespaces {
		load := make([]int, len(c.nodes))
		for _, sh := range shards {
			s.shards[sh.vnode] = append(s.shards[sh.vnode], loadedShard{sh, load})
			for _, node := range c.slots[sh.vnode][:sh.n] {
				load[node] += sh.weight
				s.total[node] += sh.weight
			}
		}
	}
	return s
}

// descend makes the best step of each shard in turn, until no step reduces the penalty. Shards that move anyway come first.
func (s *shardSpread) descend(kinds ...exchangeKind) {
	for _, onlyMoving := range []bool{true, false} {
		for again := true; again; {
			again = false
			for v := range s.slots {
				if len(s.shards[v]) == 0 || (onlyMoving && s.moves[v] == 0) {
					continue
				}
				if step, ok := s.bestStep(v, kinds); ok {
					s.exchange(step)
					s.journal, s.shifts, again = s.journal[:0], s.shifts[:0], true
				}
			}
		}
	}
}

func (s *shardSpread) fullPenalty() int { return s.penalty + s.setFactor*len(s.sizes) }

// bestStep returns the exchange of a vnode that reduces the penalty most, and of equal ones that which moves least.
func (s *shardSpread) bestStep(v int, kinds []exchangeKind) (best shardStep, ok bool) {
	best = shardStep{penalty: s.fullPenalty(), cost: math.MinInt}
	for to := range s.nodes {
		var offers []place
		for slot := range s.slots[v] {
			own := place{v, slot}
			if !s.mayTake(own, to) {
				continue
			}
			if offers == nil {
				offers = s.openSlots(to)
			}
			for _, other := range offers {
				if !s.gains(own, other) || !s.mayExchange(own, other) {
					continue
				}
				for _, kind := range kinds {
					step := s.tried(shardStep{kind: kind, own: own, other: other})
					if cmp.Or(cmp.Compare(step.penalty, best.penalty), cmp.Compare(step.cost, best.cost)) < 0 {
						best, ok = step, true
					}
				}
			}
		}
	}
	return best, ok
}

// gains reports whether the exchange of two slots would reduce the penalty, apart from the sets. It is much cheaper than trying it.
func (s *shardSpread) gains(p, q place) bool {
	before := s.penalty
	s.shiftBoth(p, q)
	after := s.penalty
	s.unshift()
	return after < before
}

func (s *shardSpread) mayExchange(p, q place) bool {
	return s.groupOf(p) == s.groupOf(q) && s.mayTake(p, s.slots[q.vnode][q.slot]) && s.mayTake(q, s.slots[p.vnode][p.slot])
}

// tried returns a step with its results, and leaves everything as it was.
func (s *shardSpread) tried(step shardStep) shardStep {
	s.exchange(step)
	step.penalty, step.cost = s.fullPenalty(), s.cost
	s.undo(0)
	s.unshift()
	return step
}

func (s *shardSpread) exchange(step shardStep) {
	v, u := step.own.vnode, step.other.vnode
	leaving, coming := slices.Clone(s.slots[v]), slices.Clone(s.slots[u])
	s.swap(step.own, step.other)
	if step.kind == exchangeSlots {
		return
	}
	for _, from := range leaving {
		for _, to := range coming {
			p, q := place{v, slices.Index(s.slots[v], from)}, place{u, slices.Index(s.slots[u], to)}
			if p.slot != none && q.slot != none && s.mayExchange(p, q) {
				s.swap(p, q)
			}
		}
	}
}

// swap exchanges the nodes of two slots.
func (s *shardSpread) swap(p, q place) {
	from, to := s.slots[p.vnode][p.slot], s.slots[q.vnode][q.slot]
	s.shiftBoth(p, q)
	s.move(p, to)
	s.move(q, from)
}

// shiftBoth updates the loads and the penalty for an exchange of two slots.
func (s *shardSpread) shiftBoth(p, q place) {
	from, to := s.slots[p.vnode][p.slot], s.slots[q.vnode][q.slot]
	for _, sh := range [...]shift{{p, from, to}, {q, to, from}} {
		s.shift(sh)
		s.shifts = append(s.shifts, sh)
	}
}

// unshift takes back all shifts of the present step.
func (s *shardSpread) unshift() {
	for _, sh := range s.shifts {
		s.shift(shift{sh.place, sh.to, sh.from})
	}
	s.shifts = s.shifts[:0]
}

func (s *shardSpread) shift(sh shift) {
	for _, of := range s.shards[sh.vnode] {
		if sh.slot >= of.n {
			continue
		}
		s.penalty += namespaceFactor*shiftLoad(of.load, sh, of.weight) + shiftLoad(s.total, sh, of.weight)
		had := s.was[sh.vnode][:of.n]
		if !slices.Contains(had, sh.to) {
			s.penalty += moveFactor * of.weight
		}
		if !slices.Contains(had, sh.from) {
			s.penalty -= moveFactor * of.weight
		}
	}
}

// shiftLoad moves some weight between two nodes, and returns by how much the sum of the squares of the loads grows.
func shiftLoad(load []int, sh shift, weight int) int {
	growth := 2 * weight * (load[sh.to] - load[sh.from] + weight)
	load[sh.from] -= weight
	load[sh.to] += weight
	return growth
}
