package topology

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// withSharded returns a topology with one more namespace, and that namespace.
func withSharded(t *rapid.T, top *Topology, n, shards int) (*Topology, *Namespace) {
	rule, _ := partition.Sharded(shards)
	id := uint32(len(top.Namespaces) + 1)
	ns := top.WithShardsPlaced(Namespace{
		ID: id, Name: fmt.Sprint("ns", id), N: n, W: quorum.Majority, R: quorum.Majority, ReadRepair: RepairBlocking,
		LeastWriteAcks: quorum.Majority.Need(n), Conditional: true, Partition: rule,
	})
	if err := top.CheckShardVnodes(&ns); err != nil {
		t.Fatal(err)
	}
	pb := top.Proto()
	pb.Namespaces = append(pb.Namespaces, ns.Proto())
	next := known(t, pb)
	return next, next.NamespaceByID(id)
}

// bare returns the ring of wide without namespaces.
func bare(nodes, vnodes int) *topologyv1.Topology {
	pb := wide(nodes, vnodes)
	pb.Namespaces, pb.Level = nil, uint32(MaxVersion)
	return pb
}

func TestNewShardsAreSpreadOverTheNodes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		nodes := rapid.IntRange(3, 16).Draw(t, "nodes")
		top, taken := known(t, bare(nodes, 256)), map[uint32]bool{}
		for range rapid.IntRange(1, 3).Draw(t, "namespaces") {
			var ns *Namespace
			top, ns = withSharded(t, top, rapid.IntRange(1, 3).Draw(t, "n"), rapid.IntRange(2, 32).Draw(t, "shards"))
			replicas := make([]int, nodes)
			for _, v := range top.VnodesOf(ns) {
				if taken[v] {
					t.Fatalf("two namespaces have a shard in vnode %d", v)
				}
				taken[v] = true
				for _, s := range top.Slots(v, ns.N) {
					replicas[s.Read-1]++
				}
			}
			if slices.Max(replicas)-slices.Min(replicas) > 2 { // the ring has only the sets of neighbouring nodes
				t.Fatalf("the nodes have %v replicas", replicas)
			}
		}
	})
}

// leastSquares returns the least sum of the squares of the nodes' shards, of all ways to give each shard one of its candidates.
func leastSquares(candidates [][]quorum.Slot, has map[uint64]int) (least int) {
	if len(candidates) == 0 {
		for count := range maps.Values(has) {
			least += count * count
		}
		return least
	}
	var sums []int
	for _, s := range candidates[0] {
		has[s.Read]++
		sums = append(sums, leastSquares(candidates[1:], has))
		has[s.Read]--
	}
	return slices.Min(sums)
}

func TestProposersOfShardsAreAsEvenAsPossible(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const vnodes = 8
		pb := bare(rapid.IntRange(3, 9).Draw(t, "nodes"), vnodes)
		for _, v := range pb.Ring {
			for i, n := range rapid.Permutation(pb.Nodes).Draw(t, "replicas")[:3] {
				v.Slots[i].Node = n.Incarnation
			}
		}
		top, ns := withSharded(t, known(t, pb), rapid.IntRange(1, 3).Draw(t, "n"), rapid.IntRange(2, vnodes).Draw(t, "shards"))
		proposers, has := top.ShardProposers(ns), map[uint64]int{}
		for shard, head := range ns.Partition.Heads() {
			replicas := top.Slots(top.VnodeOf(ns, head), ns.N)
			lacks := func(s quorum.Slot) bool { return !slices.Contains(proposers[shard], s) }
			if len(proposers[shard]) != ns.N || slices.ContainsFunc(replicas, lacks) || !slices.Equal(top.Proposers(ns, head), proposers[shard]) {
				t.Fatalf("shard %d has the proposers %v, and the replicas %v", shard, proposers[shard], replicas)
			}
			has[proposers[shard][0].Read]++
		}
		if got, want := leastSquares(nil, has), leastSquares(proposers, map[uint64]int{}); got != want {
			t.Fatalf("the nodes propose %v, whose squares add up to %d, and %d is possible", has, got, want)
		}
	})
}

// Clients that know no shards must be able to parse the rule.
func TestShardsAreOnePartitionOnTheWire(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		old := known(t, bare(4, 16))
		top, ns := withSharded(t, old, 3, rapid.IntRange(2, 16).Draw(t, "shards"))
		pb := top.Proto()
		pb.Epoch++
		patched, err := Patch(old, sent(Diff(old, known(t, pb))))
		if err != nil || *patched.NamespaceByID(ns.ID) != *ns || ns.Proto().GetPartition() != "none" {
			t.Fatalf("%v, with the wire form %v", err, ns.Proto())
		}
	})
}

// A request may still have a namespace whose N has changed since. After a decrease, the ring may be narrower than that N.
func TestProposersOfAnEarlierNamespace(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		top, ns := withSharded(t, known(t, bare(5, 8)), 3, 2)
		key, earlier := []byte("k"), *ns
		earlier.N = rapid.IntRange(1, quorum.MaxN).Draw(t, "earlier n")
		if rapid.Bool().Draw(t, "unsharded") {
			earlier.ShardVnodes = ""
		}
		if got := top.Proposers(&earlier, key); len(got) == 0 || len(got) > top.Width() {
			t.Fatalf("the request gets the proposers %v in a ring with %d slots", got, top.Width())
		}
		if got := top.Proposers(ns, key); len(got) != ns.N {
			t.Fatalf("a later request gets the proposers %v, want %d", got, ns.N)
		}
	})
}
