package topology

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// This file says where the shards of a namespace are stored, and which replica of each runs its rounds.

// ShardVnodes has the vnode of each shard, in two bytes. It is a string so that namespaces can be compared.
type ShardVnodes string

func shardVnodesOf(vnodes []uint32) ShardVnodes {
	var b []byte
	for _, v := range vnodes {
		b = binary.BigEndian.AppendUint16(b, uint16(v))
	}
	return ShardVnodes(b)
}

// Of returns the vnode of a shard.
func (s ShardVnodes) Of(shard int) uint32 { return uint32(s[2*shard])<<8 | uint32(s[2*shard+1]) }

// All returns the vnodes in the order of the shards, which is also that of the ring.
func (s ShardVnodes) All() (vnodes []uint32) {
	for shard := range len(s) / 2 {
		vnodes = append(vnodes, s.Of(shard))
	}
	return vnodes
}

// IsSharded reports whether the keys of the namespace are spread over shards.
func (ns *Namespace) IsSharded() bool { return ns.Partition.Shards() > 0 }

// IsKeyspace reports whether the namespace is one partition with a head, or is sharded. Programs of Redis can then use all its keys at once.
func (ns *Namespace) IsKeyspace() bool { return ns.Conditional && ns.Partition.IsKeyspace() }

// HasShards reports whether a namespace is sharded.
func (t *Topology) HasShards() bool {
	return slices.ContainsFunc(t.Namespaces, func(ns Namespace) bool { return ns.IsSharded() })
}

// VnodesOf returns the vnodes that can have records of a namespace, in order.
// REQUIRES: t.Formed().
func (t *Topology) VnodesOf(ns *Namespace) (vnodes []uint32) {
	for _, head := range ns.Partition.Heads() {
		vnodes = append(vnodes, t.VnodeOf(ns, head))
	}
	if vnodes != nil {
		return vnodes
	}
	vnodes = make([]uint32, t.Vnodes)
	for v := range t.Vnodes {
		vnodes[v] = v
	}
	return vnodes
}

// checkShards returns a refusal if a namespace cannot have its shards.
func (t *Topology) checkShards(ns *Namespace) error {
	switch shards := ns.Partition.Shards(); {
	case shards == 0:
		return nil
	case !ns.Conditional:
		return Refuse(Invalid, "BAD_PARTITION", fmt.Sprintf("namespace %s is plain, so its keys are spread over the ring without shards: add --redis, or leave the shards out", ns.Name), "field", "partition")
	case shards > int(t.Vnodes):
		return Refuse(Invalid, "BAD_PARTITION", fmt.Sprintf("%d shards need as many vnodes, and the ring has %d: choose fewer shards", shards, t.Vnodes), "field", "partition", "limit", t.Vnodes)
	}
	return t.NeedVersion(VersionShards, "a sharded namespace")
}

// CheckShardVnodes returns a refusal unless each shard of a namespace has a vnode of its own. Replicas keep one census and one row of range
// tombstones for each vnode.
func (t *Topology) CheckShardVnodes(ns *Namespace) error {
	vnodes := ns.ShardVnodes.All()
	valid := len(vnodes) == ns.Partition.Shards()
	for i, v := range vnodes {
		valid = valid && v < t.Vnodes && (i == 0 || v > vnodes[i-1])
	}
	if !valid {
		return Refuse(Invalid, "BAD_NAMESPACE", fmt.Sprintf("namespace %s has the rule %s, and the vnodes %v", ns.Name, ns.Partition, vnodes))
	}
	return nil
}

// WithShardsPlaced returns a new namespace with a vnode for each of its shards. Each vnode in turn is the one whose nodes have the fewest
// shards of this namespace so far, and then the fewest of other namespaces. Each is then chosen again, until none has a better one.
// REQUIRES: t.Formed(), or the namespace has no shards.
func (t *Topology) WithShardsPlaced(ns Namespace) Namespace {
	ns.ShardVnodes = ""
	if !ns.IsSharded() {
		return ns
	}
	c := shardChoice{t: t, weights: map[uint64]int{}, isTaken: make([]bool, t.Vnodes), isChosen: make([]bool, t.Vnodes)}
	for i := range t.Namespaces {
		other := &t.Namespaces[i]
		if !other.IsKeyspace() || other.ID == ns.Replaces {
			continue
		}
		for _, v := range t.VnodesOf(other) {
			c.isTaken[v] = true
			c.weigh(v, other.N, 1)
		}
	}
	var chosen []uint32
	for range min(ns.Partition.Shards(), int(t.Vnodes)) {
		chosen = append(chosen, c.choose(uint32(slices.Index(c.isChosen, false)), ns.N))
	}
	for again := true; again; {
		again = false
		for i, v := range chosen {
			c.isChosen[v] = false
			c.weigh(v, ns.N, -ownWeight)
			chosen[i] = c.choose(v, ns.N)
			again = again || chosen[i] != v
		}
	}
	slices.Sort(chosen)
	ns.ShardVnodes = shardVnodesOf(chosen)
	return ns
}

// ownWeight is how much more a shard of the new namespace counts than one of another.
const ownWeight = 1 << 20

// shardChoice chooses the vnodes of a new namespace.
type shardChoice struct {
	t *Topology
	// weights has the shards of each node, once the moves under way are done.
	weights map[uint64]int
	// isTaken has the vnodes of other namespaces' shards, and isChosen those of the new namespace.
	isTaken, isChosen []bool
}

func (c *shardChoice) slots(vnode uint32, n int) []Slot {
	slots := c.t.Ring[vnode].Slots
	return slots[:min(n, len(slots))]
}

func (c *shardChoice) weigh(vnode uint32, n, weight int) {
	for _, s := range c.slots(vnode, n) {
		c.weights[cmp.Or(s.Incoming, s.Node)] += weight
	}
}

func (c *shardChoice) cost(vnode uint32, n int) (cost int) {
	for _, s := range c.slots(vnode, n) {
		cost += 2 * c.weights[cmp.Or(s.Incoming, s.Node)]
	}
	if c.isTaken[vnode] { // the planner could not move the two shards apart
		cost += ownWeight
	}
	return cost
}

// choose gives a shard with n replicas the cheapest vnode that is free. That is the vnode best, unless another one is cheaper.
func (c *shardChoice) choose(best uint32, n int) uint32 {
	least := c.cost(best, n)
	for v := range c.t.Vnodes {
		if cost := c.cost(v, n); cost < least && !c.isChosen[v] {
			best, least = v, cost
		}
	}
	c.isChosen[best] = true
	c.weigh(best, n, ownWeight)
	return best
}

// ShardProposers returns Proposers for each shard of a namespace. The result is shared, and must not be changed.
// REQUIRES: the namespace is sharded.
func (t *Topology) ShardProposers(ns *Namespace) [][]quorum.Slot {
	known, ok := t.shardProposers.Load(ns.ID)
	if !ok {
		current := cmp.Or(t.NamespaceByID(ns.ID), ns) // a request may have an earlier one
		known, _ = t.shardProposers.LoadOrStore(ns.ID, t.spreadProposers(current))
	}
	return known.([][]quorum.Slot)
}

// spreadProposers orders the replicas of each shard so that the busiest node is the first proposer of as few shards as possible. That is a
// semi-matching, found by augmenting paths (Harvey et al., 2006).
func (t *Topology) spreadProposers(ns *Namespace) [][]quorum.Slot {
	m := proposerMatching{shardsOf: map[uint64][]int{}}
	var all [][]quorum.Slot
	for _, v := range ns.ShardVnodes.All() {
		slots := slices.Clone(t.regionFirst(ns, t.Slots(v, ns.N)))
		var candidates []uint64
		for _, s := range slots {
			if s.Read != 0 && (ns.ProposerRegion == "" || t.RegionOf(s.Read) == ns.ProposerRegion) {
				candidates = append(candidates, s.Read)
			}
		}
		all, m.candidates = append(all, slots), append(m.candidates, candidates)
	}
	for shard, candidates := range m.candidates {
		for limit := 1; len(candidates) > 0 && !m.assign(shard, limit, map[uint64]bool{}); {
			limit++
		}
	}
	for node, shards := range m.shardsOf {
		for _, shard := range shards {
			slots := all[shard]
			first := slices.IndexFunc(slots, func(s quorum.Slot) bool { return s.Read == node })
			slots[0], slots[first] = slots[first], slots[0]
		}
	}
	return all
}

// proposerMatching gives each shard one of its candidates.
type proposerMatching struct {
	candidates [][]uint64
	shardsOf   map[uint64][]int
}

// assign gives a shard to a node. It may pass other shards on, so that the only node that ends up with one more has had fewer than limit.
func (m *proposerMatching) assign(shard, limit int, visited map[uint64]bool) bool {
	for _, node := range m.candidates[shard] {
		if len(m.shardsOf[node]) < limit {
			m.shardsOf[node] = append(m.shardsOf[node], shard)
			return true
		}
	}
	for _, node := range m.candidates[shard] {
		if visited[node] {
			continue
		}
		visited[node] = true
		for i, other := range m.shardsOf[node] {
			if m.assign(other, limit, visited) {
				m.shardsOf[node][i] = shard
				return true
			}
		}
	}
	return false
}
