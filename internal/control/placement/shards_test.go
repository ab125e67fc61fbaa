package placement_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// shardedRing is a cluster with sharded namespaces, whose nodes come and go. Node i is in zone i modulo zones.
type shardedRing struct {
	t        rapid.TB
	top      *topology.Topology
	strategy string
	zones    int
	nodes    []placement.Node
	held     placement.Holdings
}

func newShardedRing(t rapid.TB, strategy string, zones, nodes, n int) *shardedRing {
	r := &shardedRing{t: t, strategy: strategy, zones: zones, top: &topology.Topology{Epoch: 1, Vnodes: 64, Settings: topology.DefaultSettings()}}
	if strategy != placement.StrategyCopysets {
		r.top.Settings.Copysets = topology.Off
	}
	r.top.Namespaces = []topology.Namespace{{ID: 1, Name: "default", N: n}}
	r.register(nodes)
	r.set(must(t)(placement.WidenRing(r.top, nil, r.nodes, n)))
	return r
}

func (r *shardedRing) register(count int) {
	for range count {
		id := uint64(len(r.top.Nodes) + 1)
		n := topology.Node{Incarnation: id, Name: fmt.Sprint("node", id), Zone: fmt.Sprint("z", int(id)%r.zones), Role: topology.Data}
		r.top.Nodes, r.nodes = append(r.top.Nodes, n), append(r.nodes, placement.NodeOf(&n))
	}
}

func (r *shardedRing) set(a placement.Assignment) {
	r.top.Ring = topology.Convert(a, func(slots []uint64) topology.Vnode {
		return topology.Vnode{Slots: topology.Convert(slots, func(n uint64) topology.Slot { return topology.Slot{Node: n, Phase: topology.Stable} })}
	})
	r.top.Reindex()
}

// create adds a namespace, and returns its index.
func (r *shardedRing) create(shards int) int {
	rule, _ := partition.Sharded(shards)
	id := len(r.top.Namespaces) + 1
	ns := topology.Namespace{ID: uint32(id), Name: fmt.Sprint("ns", id), N: r.top.Namespaces[0].N, Conditional: true, Partition: rule}
	r.top.Namespaces = append(slices.Clone(r.top.Namespaces), r.top.WithShardsPlaced(ns))
	r.top.Reindex()
	return id - 1
}

// fill gives the shards of a namespace some sizes.
func (r *shardedRing) fill(ns int, bytes func(shard int) uint64) {
	r.held = placement.NewHoldings(r.top)
	for shard, v := range r.top.VnodesOf(&r.top.Namespaces[ns]) {
		r.held[ns][v] = bytes(shard)
	}
}

// place plans for the present nodes, checks what every plan promises, and returns the assignment before.
func (r *shardedRing) place() placement.Assignment {
	r.t.Helper()
	before, weighs := placement.Of(r.top), r.strategy == placement.StrategyWeighted
	next := must(r.t)(placement.Place(r.top, r.strategy, r.nodes, placement.Sizes{Held: r.held, Weighs: weighs}))
	checkTurns(r.t, before, next)
	checkZones(r.t, next, r.nodes, placement.Uses(r.top))
	if !weighs {
		checkShares(r.t, next, r.nodes, len(next[0]), 0)
	}
	r.set(next)
	return before
}

// replicas returns what each node has of some namespaces, by a weight of each vnode.
func (r *shardedRing) replicas(weight func(vnode uint32) int, namespaces ...int) []int {
	has, a := map[uint64]int{}, placement.Of(r.top)
	for _, i := range namespaces {
		ns := &r.top.Namespaces[i]
		for _, v := range r.top.VnodesOf(ns) {
			for _, node := range a[v][:ns.N] {
				has[node] += weight(v)
			}
		}
	}
	return topology.Convert(r.nodes, func(n placement.Node) int { return has[n.ID] })
}

func one(uint32) int { return 1 }

func (r *shardedRing) proposers(ns int) []int {
	has := map[uint64]int{}
	for _, slots := range r.top.ShardProposers(&r.top.Namespaces[ns]) {
		has[slots[0].Read]++
	}
	return topology.Convert(r.nodes, func(n placement.Node) int { return has[n.ID] })
}

// wantEven fails if two nodes of one zone differ by more than one. Zones may force other shares on their nodes.
func (r *shardedRing) wantEven(what string, has []int) {
	r.t.Helper()
	for i, a := range r.nodes {
		for j, b := range r.nodes {
			if a.Zone == b.Zone && has[i] > has[j]+1 {
				r.t.Fatalf("%s: the nodes %v have %v", what, r.nodes, has)
			}
		}
	}
}

func withinAQuarter(has []int) bool {
	total := 0
	for _, part := range has {
		total += part
	}
	share := total / len(has)
	return slices.Max(has) <= share+share/4 && slices.Min(has) >= share-share/4
}

// layouts runs a test for each strategy, with one zone and with three.
func layouts(t *testing.T, test func(t *testing.T, strategy string, zones int)) {
	for _, strategy := range []string{placement.StrategyCopysets, placement.StrategyEven, placement.StrategyWeighted} {
		for _, zones := range []int{1, 3} {
			t.Run(fmt.Sprint(strategy, "/", zones), func(t *testing.T) { test(t, strategy, zones) })
		}
	}
}

func TestSixNodesShareTheBytesOfShards(t *testing.T) {
	sizes := map[string]func(shard int) uint64{
		"unmeasured": nil,
		"small":      func(shard int) uint64 { return 1000 + uint64(shard) },
		"large":      func(shard int) uint64 { return 1<<30 + uint64(shard%3)<<25 },
		"skewed":     func(shard int) uint64 { return uint64(1+2*(shard%2)) << 20 },
	}
	layouts(t, func(t *testing.T, strategy string, zones int) {
		for name, bytes := range sizes {
			for _, shards := range []int{4, 6, 8, 12} {
				for _, atOnce := range []int{1, 3} {
					r := newShardedRing(t, strategy, zones, 3, 3)
					ns, weight := r.create(shards), one
					if bytes != nil {
						r.fill(ns, bytes)
						weight = func(v uint32) int { return int(r.held[ns][v]) }
					}
					for len(r.nodes) < 6 {
						r.register(atOnce)
						r.place()
					}
					if has := r.replicas(weight, ns); !withinAQuarter(has) {
						t.Errorf("%d %s shards, adding %d nodes at once: the nodes have %v", shards, name, atOnce, has)
					}
				}
			}
		}
	})
}

func TestTwelveNodesProposeOneShardEach(t *testing.T) {
	layouts(t, func(t *testing.T, strategy string, zones int) {
		for _, growth := range [][]int{{12}, {3, 9}, {3, 3, 6}, {3, 1, 1, 1, 1, 1, 1, 1, 1, 1}} {
			r := newShardedRing(t, strategy, zones, growth[0], 3)
			ns := r.create(12)
			for _, more := range growth[1:] {
				r.register(more)
				r.place()
			}
			if proposers := r.proposers(ns); slices.Max(proposers) != 1 {
				t.Errorf("after growing by %v, the nodes propose %v, and have %v replicas", growth, proposers, r.replicas(one, ns))
			}
		}
	})
}

// Each replica that a new node gets is copied once, and the copysets stay as few as without shards.
func TestShardsMoveNoMoreThanNeeded(t *testing.T) {
	layouts(t, func(t *testing.T, strategy string, zones int) {
		r := newShardedRing(t, strategy, zones, 3, 3)
		vnodes := r.top.VnodesOf(&r.top.Namespaces[r.create(12)])
		for _, more := range []int{3, 6} {
			r.register(more)
			before, after, copied := r.place(), placement.Of(r.top), 0
			for _, v := range vnodes {
				copied += len(slices.DeleteFunc(slices.Clone(after[v]), func(n uint64) bool { return slices.Contains(before[v], n) }))
			}
			sets := sharing(after, r.nodes, 3).Sets
			if copied != 18 || (strategy == placement.StrategyCopysets && sets != len(r.nodes)/3) {
				t.Errorf("for %d nodes, %d replicas of shards are copied, and there are %d sets", len(r.nodes), copied, sets)
			}
		}
	})
}

func TestSmallNamespacesUseDifferentNodes(t *testing.T) {
	layouts(t, func(t *testing.T, strategy string, zones int) {
		r := newShardedRing(t, strategy, zones, 3, 3)
		var all []int
		for range 20 {
			all = append(all, r.create(2))
		}
		r.register(9)
		r.place()
		r.wantEven("replicas of all namespaces", r.replicas(one, all...))
	})
}

func TestShardsAreEvenAfterNHasGrown(t *testing.T) {
	layouts(t, func(t *testing.T, strategy string, zones int) {
		r := newShardedRing(t, strategy, zones, 1, 1)
		ns := r.create(12)
		r.register(5)
		r.place()
		for n := 2; n <= 3; n++ {
			before := placement.Of(r.top)
			wide := must(t)(placement.WidenRing(r.top, before, r.nodes, n))
			if !slices.EqualFunc(before, wide, func(a, b []uint64) bool { return slices.Equal(a, b[:n-1]) }) {
				t.Fatalf("widening to %d has moved present slots", n)
			}
			r.top.Namespaces = slices.Clone(r.top.Namespaces)
			r.top.Namespaces[0].N, r.top.Namespaces[ns].N = n, n
			r.set(wide)
		}
		checkEven(t, placement.Of(r.top), r.nodes, []int{3})
		if has := r.replicas(one, ns); !withinAQuarter(has) { // only the new slots are free, so they may not be quite even
			t.Errorf("the nodes have %v replicas", has)
		}
	})
}

func TestShardsKeepToTheirRegions(t *testing.T) {
	layouts(t, func(t *testing.T, strategy string, _ int) {
		r := newShardedRing(t, strategy, 3, 3, 3)
		ns := r.create(12)
		r.register(9)
		regionOf := func(node uint64) string { return fmt.Sprint("r", node%3) }
		var layout []string
		for _, node := range placement.Of(r.top)[0] {
			layout = append(layout, regionOf(node))
		}
		for i := range r.nodes {
			r.nodes[i].Region = regionOf(r.nodes[i].ID)
		}
		r.set(slices.Repeat(placement.Of(r.top)[:1], len(r.top.Ring)))
		r.top.Settings.Regions = strings.Join(layout, ",")
		r.place()
		for v, slots := range placement.Of(r.top) {
			if regions := topology.Convert(slots, regionOf); !slices.Equal(regions, layout) {
				t.Fatalf("vnode %d is in the regions %v, want %v", v, regions, layout)
			}
		}
		r.wantEven("replicas", r.replicas(one, ns))
	})
}

// After any change of the nodes, the shards of each namespace are even, and a further plan makes them no less so.
func TestShardsStayEven(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		strategy := rapid.SampledFrom([]string{placement.StrategyCopysets, placement.StrategyEven}).Draw(t, "strategy")
		r := newShardedRing(t, strategy, rapid.SampledFrom([]int{1, 3, 4}).Draw(t, "zones"), rapid.IntRange(3, 9).Draw(t, "nodes"), 3)
		namespaces := topology.Convert(rapid.SliceOfN(rapid.IntRange(2, 16), 1, 2).Draw(t, "shards"), r.create)
		for range rapid.IntRange(1, 3).Draw(t, "changes") {
			r.register(rapid.IntRange(0, 3).Draw(t, "added"))
			if len(r.nodes) > 3 && rapid.Bool().Draw(t, "removes") {
				i := rapid.IntRange(0, len(r.nodes)-1).Draw(t, "removed")
				r.nodes = slices.Delete(r.nodes, i, i+1)
			}
			r.place()
			for _, ns := range namespaces {
				r.wantEven("replicas", r.replicas(one, ns))
			}
		}
		r.strategy = placement.StrategyEven
		before := placement.ShardEvenness(r.top, r.place(), r.nodes, nil)
		for i, after := range placement.ShardEvenness(r.top, placement.Of(r.top), r.nodes, nil) {
			if after.MaxOverMean > before[i].MaxOverMean {
				t.Fatalf("a further plan makes the shards less even: %v, then %v", before[i], after)
			}
		}
	})
}
