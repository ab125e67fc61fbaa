package ring_test

import (
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// small is a cluster that was founded with few nodes.
type small struct {
	*clitest.Cluster
	t *testing.T
}

func foundedWith(t *testing.T, nodes int, test func(c small)) {
	clitest.Simulate(t, sim.Config{Nodes: nodes}, func(t *testing.T, c *clitest.Cluster) { test(small{c, t}) })
}

func (c small) do(code int, line string, texts ...string) string {
	c.t.Helper()
	return c.Run(strings.Fields(line)...).Want(c.t, code, texts...).Stdout
}

func (c small) wantHealth(status string, texts ...string) {
	c.t.Helper()
	if out := c.do(0, "health", texts...); !strings.HasPrefix(out, status+"\n") {
		c.t.Fatalf("health is not %s:\n%s", status, out)
	}
}

func (c small) growToThreeNodes() {
	c.t.Helper()
	c.Spare("node2", "z2")
	c.Spare("node3", "z3")
	c.do(0, "ring apply --add node2,node3 --yes --wait")
}

// await waits until the namespaces have some Ns, written as "default=3 cache=1".
func (c small) await(want string) {
	c.t.Helper()
	for deadline := time.Now().Add(15 * time.Minute); ; time.Sleep(time.Second) {
		top := c.Topology()
		got := strings.Join(topology.Convert(top.Namespaces, func(ns topology.Namespace) string {
			if ns.AlsoN != 0 {
				return ns.Name + "=changing"
			}
			return fmt.Sprint(ns.Name, "=", ns.N)
		}), " ")
		if got == want {
			return
		}
		if time.Now().After(deadline) {
			c.t.Fatalf("the namespaces are %s, want %s\n%s", got, want, c.Run("events").Stdout)
		}
	}
}

// awaitGrowth returns once the namespace with identifier 1 is growing.
func (c small) awaitGrowth() {
	c.t.Helper()
	for deadline := time.Now().Add(time.Minute); c.Topology().NamespaceByID(1).AlsoN == 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("no growth begins\n%s", c.Run("events").Stdout)
		}
	}
}

func TestRecordsOfAGrownClusterSurviveANode(t *testing.T) {
	foundedWith(t, 1, func(c small) {
		c.do(0, "namespace create locks --conditional")
		c.do(0, "namespace create redis --redis")
		c.do(0, "namespace create cache --n 1")
		before := map[string]map[string]string{}
		for _, name := range []string{"default", "locks", "redis"} {
			for i := range 12 {
				c.do(0, fmt.Sprintf("put k%d v -n %s", i, name))
			}
			before[name] = c.Values(name)
		}
		c.wantHealth("ok")
		c.do(0, "namespace show locks", "1 replica of each key; N grows with the cluster")
		c.Spare("node2", "z2")
		c.wantHealth("degraded", "namespaces default, locks, redis: each key has only 1 replica", "kvctl ring apply --add node2")
		c.do(0, "ring apply --add node2 --yes --wait")
		c.Spare("node3", "z3")
		c.do(0, "ring apply --add node3 --yes --wait")
		c.await("default=3 locks=3 redis=3 cache=1")
		c.wantHealth("ok")
		c.do(0, "events", "grows with the cluster")
		c.Stop("node3")
		time.Sleep(5 * time.Second)
		for name, want := range before {
			if got := c.Values(name); len(want) != 12 || !maps.Equal(got, want) {
				t.Errorf("namespace %s has %v, want %v", name, got, want)
			}
		}
	})
}

// duringGrowth runs a test while default grows from one replica, which takes many seconds.
func duringGrowth(t *testing.T, test func(c small)) {
	slowly := func(cfg *node.Config) { cfg.MoveBytesPerSecond = 64 << 10 }
	clitest.Simulate(t, sim.Config{Nodes: 1, Node: slowly}, func(t *testing.T, cluster *clitest.Cluster) {
		c := small{cluster, t}
		c.do(0, "namespace create other")
		value := strings.Repeat("v", 100_000)
		for i := range 16 {
			c.do(0, fmt.Sprintf("put k%d %s", i, value))
		}
		c.Spare("node2", "z2")
		c.Spare("node3", "z3")
		c.Spare("node4", "z1")
		c.do(0, "ring apply --add node2,node3 --yes --wait")
		c.awaitGrowth()
		test(c)
	})
}

func TestAGrowthGivesWayToPeople(t *testing.T) {
	duringGrowth(t, func(c small) {
		c.wantHealth("degraded", "each key has only 1 replica, and would be lost with its node; the orchestrators raise N to 3")
		c.do(0, "namespace ls", "N is growing to 3")
		if out := c.do(0, "cluster roll --dry-run"); strings.Contains(out, "not possible now") {
			t.Error(out)
		}
		for _, line := range []string{
			"namespace swap default other",
			"namespace swap default other",
			"namespace create new",
			"ring apply --add node4 --yes --wait",
			"namespace set other --n 2 --wait",
			"namespace set default --n 1",
		} {
			c.awaitGrowth()
			c.do(0, line)
		}
		time.Sleep(time.Minute)
		c.await("default=1 other=2 new=3")
		c.wantHealth("ok")
	})
}

func TestAConversionGoesBeforeAGrowth(t *testing.T) {
	duringGrowth(t, func(c small) {
		c.do(0, "namespace set default --conditional --wait=false")
		c.await("default-before=3 other=3 default=3")
	})
}

func TestHealthSaysThatAGrowthWasAborted(t *testing.T) {
	duringGrowth(t, func(c small) {
		c.do(0, fmt.Sprint("operation abort ", c.Begun().GetId()))
		time.Sleep(time.Minute)
		c.await("default=1 other=1")
		c.wantHealth("degraded", "no replicas are added for an hour")
	})
}

func TestAClusterShrinksToItsFirstSizeAndGrowsAgain(t *testing.T) {
	foundedWith(t, 1, func(c small) {
		c.PutAll("a", "b", "c", "d")
		c.growToThreeNodes()
		c.do(0, "namespace create fixed --n 3")
		c.await("default=3 fixed=3")
		c.do(2, "node drain node3 --yes --fewer-replicas", "kvctl namespace set fixed --n 2")
		c.do(0, "namespace set fixed --n auto")
		c.do(2, "ring apply --remove node2,node3", "Each key of 2 namespaces will have only 1 replica")
		c.await("default=3 fixed=3")
		c.do(0, "ring apply --remove node2,node3 --yes --wait")
		c.await("default=1 fixed=1")
		c.do(0, "ring apply --add node2,node3 --yes --wait")
		c.await("default=3 fixed=3")
		if got := c.Values("default"); len(got) != 4 {
			t.Errorf("the records are %v", got)
		}
	})
}

func TestThreeNodesBecomeTwoOnlyOnRequest(t *testing.T) {
	foundedWith(t, 3, func(c small) {
		c.do(2, "node drain node3 --yes", "--fewer-replicas")
		c.Stop("node2")
		time.Sleep(15 * time.Second)
		c.do(2, "node drain node3 --yes --fewer-replicas", "while node2 is down")
		c.Start("node2")
		time.Sleep(15 * time.Second)
		c.do(0, "node drain node3 --yes --fewer-replicas --wait", "lowering N of namespace default from 3 to 2")
		c.do(0, "namespace create new")
		c.await("default=2 new=2")
		c.wantHealth("ok")
		c.do(0, "ring apply --add node3 --yes --wait")
		c.await("default=3 new=3")
	})
}

func TestARestoreKeepsOnlyAChosenN(t *testing.T) {
	dir := t.TempDir()
	foundedWith(t, 1, func(c small) {
		c.do(0, "namespace create app")
		c.do(0, "namespace create counts --w 1 --r 1")
		c.do(0, "namespace create cache --n 1")
		c.do(0, "backup create "+dir)
	})
	foundedWith(t, 3, func(c small) {
		for _, flags := range []string{"-n app", "-n counts", "-n cache", "-n app --as one --n 1"} {
			c.do(0, "restore "+dir+" "+flags)
		}
		time.Sleep(time.Minute)
		c.await("default=3 app=3 counts=3 cache=1 one=1")
		c.do(0, "namespace show counts", "strong")
	})
}
