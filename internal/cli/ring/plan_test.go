package ring_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestRingPlan(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 4}, testRingPlan)
}

func testRingPlan(t *testing.T, f *clitest.Cluster) {
	silent(f)
	f.Run("ring", "plan", "--add", "1").Want(t, 0, "bytes and time are not known")
	f.Unaltered()
	hold(t, f)
	f.Golden("ring-plan", f.Run("ring", "plan", "--add", "1").Want(t, 0).Stdout)
	f.Golden("ring-plan-json", f.Run("ring", "plan", "--add", "1", "-o", "json").Want(t, 0).Stdout)
	for _, args := range [][]string{
		{"--strategy", "odd"}, {"--add", "-1"}, {"--add", "5000"}, {"--add", "node1"}, {"--remove", "node1,node2,node3"},
	} {
		f.Run(append([]string{"ring", "plan"}, args...)...).Want(t, 2)
	}
	f.Run("ring", "plan", "--remove", "nobody").Want(t, 3)
	f.Run("ring", "plan", "--remove", "node2,node3").Want(t, 2, "2 nodes would be left with slots")
}

// A new node may get none of the records of a namespace of the kind redis. The plan says why.
func TestRingPlanNamesSinglePartitions(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "tagged", "--redis", "--partition", "tag").Want(t, 0)
		f.Run("namespace", "create", "jobs", "--redis").Want(t, 0)
		f.Run("ring", "plan", "--add", "1").Want(t, 0, "namespace jobs is one partition", "kvctl namespace set jobs --shards\n")
		f.Run("namespace", "create", "locks", "--redis").Want(t, 0)
		f.Run("ring", "plan", "--add", "1").Want(t, 0, "2 namespaces, such as jobs, are one partition each")
	})
}

func TestRingPlanOfReplicas(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 4}, testRingPlanOfReplicas)
}

func testRingPlanOfReplicas(t *testing.T, f *clitest.Cluster) {
	hold(t, f)
	f.Golden("ring-plan-replicas", f.Run("ring", "plan", "--replicas", "default=4").Want(t, 0).Stdout)
	d := clitest.Decode(t, f.Run("ring", "plan", "--replicas", "default=4", "-o", "json").Want(t, 0).Stdout)
	if moves := d["moves"].([]any); d["kind"] != "replicas" || d["from_n"] != 3.0 || d["n"] != 4.0 || len(moves) != 8 || moves[0].(map[string]any)["from"] != nil {
		t.Errorf("document %v", d)
	}
	f.Run("ring", "plan", "--replicas", "default=2").Want(t, 0, "nothing is copied")
	f.RunWith(func(a *cli.App) {
		a.Stdin = strings.NewReader(f.Run("ring", "plan", "--replicas", "default=4", "-o", "json").Stdout)
	}, "ring", "apply", "-").Want(t, 2, "plan")
	for _, args := range [][]string{{"default"}, {"default=x"}, {"default=0"}, {"default=3"}, {"default=4", "--add", "1"}, {"default=4", "--out", "x"}} {
		f.Run(append([]string{"ring", "plan", "--replicas"}, args...)...).Want(t, 2)
	}
	f.Run("ring", "plan", "--replicas", "default=5").Want(t, 2, "N=5 needs 5 nodes with slots, there are 4")
	f.Run("ring", "plan", "--replicas", "nope=2").Want(t, 3, "nope")
}

func TestRingPlanWeighted(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 4}, testRingPlanWeighted)
}

func testRingPlanWeighted(t *testing.T, f *clitest.Cluster) {
	silent(f)
	f.Run("ring", "plan", "--strategy", "weighted").Want(t, 4, "--strategy weighted needs to know what every vnode holds, and no node says so for 8 vnodes: start node1, node2, node3, node4, or use --strategy even")
	f.Run("ring", "apply", "--strategy", "weighted", "--yes").Want(t, 4, "needs to know what every vnode holds")
	f.Unaltered()
	hold(t, f)
	f.Golden("ring-plan-weighted", f.Run("ring", "plan", "--add", "2", "--strategy", "weighted", "--steps").Want(t, 0).Stdout)
	f.Spare("node5", "z2")
	f.Run("ring", "apply", "--add", "node5", "--strategy", "weighted", "--yes").Want(t, 0, "operation 1, add node5")
	if op := f.Begun(); len(op.GetMoves()) == 0 || op.GetMoves()[0].GetTo() != 5 {
		t.Errorf("operation %v", op)
	}
}

// A new ring has few replica sets. One that has many keeps them until a plan converts it.
func TestRingCopysets(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 6}, testRingCopysets)
}

func testRingCopysets(t *testing.T, f *clitest.Cluster) {
	f.Run("ring", "distribution").Want(t, 0, "with N=3, 6 of 12 pairs of nodes share a vnode, in 2 replica sets")
	f.Run("config", "set", "copysets", "off").Want(t, 0)
	for i := 1; i <= 3; i++ {
		f.Spare(fmt.Sprint("node", 6+i), fmt.Sprint("z", i))
	}
	const few = "with N=3, 9 of 27 pairs of nodes share a vnode, in 3 replica sets"
	f.Run("ring", "plan", "--add", "3", "--strategy", "copysets").Want(t, 0, "then: "+few)
	f.Run("ring", "plan", "--add", "3").Want(t, 0, "strategy even")
	f.Run("ring", "apply", "--add", "3", "--yes", "--wait").Want(t, 0)
	f.Run("config", "set", "copysets", "on").Want(t, 0)
	f.Run("ring", "plan").Want(t, 0, "nothing would move: strategy copysets")
	f.Run("ring", "plan", "--strategy", "copysets").Want(t, 0, "then: "+few)
	f.Run("ring", "apply", "--strategy", "copysets", "--yes", "--wait").Want(t, 0, "convert the ring to copysets")
	f.Run("ring", "distribution").Want(t, 0, few)
	f.Run("ring", "plan", "--strategy", "copysets").Want(t, 0, "nothing would move")
}

func TestRingPlanNamesTooFewShards(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "enough", "--shards", "8").Want(t, 0)
		f.Run("namespace", "create", "jobs", "--shards", "2").Want(t, 0)
		out := f.Run("ring", "plan", "--add", "5").Want(t, 0,
			"namespace jobs has 2 shards, so only 2 of the 8 nodes would run its writes", "would get none of its data", "kvctl namespace set jobs --shards 8\n").Stdout
		if strings.Contains(out, "enough") {
			t.Errorf("a namespace with a shard for each node is named:\n%s", out)
		}
	})
}

// awaitSixShards returns when each of six nodes has three replicas of the shards of namespace jobs, and proposes one.
func awaitSixShards(t *testing.T, f *clitest.Cluster) {
	t.Helper()
	for range 300 {
		top, proposers, replicas := f.Topology(), map[uint64]bool{}, map[uint64]int{}
		for _, slots := range top.ShardProposers(top.Namespace("jobs")) {
			proposers[slots[0].Read] = true
			for _, s := range slots {
				replicas[s.Read]++
			}
		}
		if len(proposers) == 6 && slices.Max(slices.Collect(maps.Values(replicas))) == 3 {
			return
		}
		time.Sleep(time.Second)
	}
	t.Fatalf("the shards are not even:\n%s", f.Run("namespace", "show", "jobs").Stdout)
}

// withSixShards runs a test with three nodes, three spares, and an empty namespace jobs of six shards.
func withSixShards(t *testing.T, test func(t *testing.T, f *clitest.Cluster)) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "jobs", "--shards", "6").Want(t, 0)
		for i := range 3 {
			f.Spare(fmt.Sprint("node", i+4), fmt.Sprint("z", i+1))
		}
		test(t, f)
	})
}

func TestJoiningNodesGetShards(t *testing.T) {
	withSixShards(t, func(t *testing.T, f *clitest.Cluster) {
		f.Run("config", "set", "join", "auto").Want(t, 0)
		awaitSixShards(t, f)
	})
}

// A split leaves all nodes the same number of slots, and the new ones without a shard.
func TestRebalancingSpreadsShards(t *testing.T) {
	slow.Test(t)
	withSixShards(t, func(t *testing.T, f *clitest.Cluster) {
		f.Run("ring", "apply", "--add", "3", "--strategy", "split", "--yes", "--wait").Want(t, 0)
		f.Run("config", "set", "rebalance.policy", "auto").Want(t, 0)
		awaitSixShards(t, f)
		f.Run("events").Want(t, 0, "shards are spread better")
	})
}
