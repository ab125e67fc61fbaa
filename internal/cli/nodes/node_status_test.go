package nodes_test

import (
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// TestHealthSince: what was agreed on counts more than what the one who answers saw.
func TestHealthSince(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testHealthSince)
}

func testHealthSince(t *testing.T, f *clitest.Cluster) {
	f.Crash("node3", sim.Kill)
	time.Sleep(time.Minute)
	seen, found := uint64(1772366405000), uint64(0)
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		r.GetNodes()[0].GetHealth().SinceMs = 0
		r.GetNodes()[1].GetHealth().Reason, r.GetNodes()[1].GetHealth().SinceMs = "slow", 1772366400000
		r.GetNodes()[2].GetHealth().SinceMs = seen
		r.Found = nil
		if found > 0 {
			r.Found = []*topologyv1.FoundHealth{{Incarnation: 3, State: topologyv1.NodeHealth_STATE_UNHEALTHY, SinceMs: found}}
		}
		return nil
	})
	since := func(node, want string) map[string]any {
		t.Helper()
		d := clitest.Decode(t, f.Run("node", "status", node, "-o", "json").Want(t, 0).Stdout)
		if d["health_since"] != want {
			t.Errorf("%s: since %v, want %s", node, d["health_since"], want)
		}
		return d
	}
	since("node1", "")
	since("node2", "2026-03-01T12:00:00Z")
	since("node3", "2026-03-01T12:00:05Z")
	found = 1772366402000
	d := since("node3", "2026-03-01T12:00:02Z")
	if by := fmt.Sprint(d["unreachable_by"]); by != "[node1 node2]" || d["gossip"] != "dead" || len(d["checks"].([]any)) != 10 {
		t.Errorf("document %v", d)
	}
	f.Run("node", "status", "node3").Want(t, 0, "unhealthy since 2026-03-0", "no process listens at its address", "s ago")
	f.Run("node", "ls").Want(t, 0, "node2 has a problem: slow")
}

// TestStatusOfStrangeFigures: a node cannot break the documents of all.
func TestStatusOfStrangeFigures(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testStatusOfStrangeFigures)
}

func testStatusOfStrangeFigures(t *testing.T, f *clitest.Cluster) {
	f.AlterStatus(func(s *adminv1.NodeStatus) {
		if s.GetName() == "node1" {
			s.CpuUtilization, s.Get = math.NaN(), &adminv1.OperationStats{PerSecond: math.Inf(1)}
		}
	})
	d := clitest.Decode(t, f.Run("node", "status", "node1", "-o", "json").Want(t, 0).Stdout)["status"].(map[string]any)
	if cpu, ok := d["cpu_utilization"]; !ok || cpu != nil || d["operations_per_second"] != nil {
		t.Errorf("document %v", d)
	}
	f.Run("node", "status", "-o", "yaml").Want(t, 0, "cpu_utilization: null")
	f.Run("node", "status").Want(t, 0)
}

// TestStatusAsksOldNodes: kvctl asks again for figures that are old.
func TestStatusAsksOldNodes(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testStatusAsksOldNodes)
}

func testStatusAsksOldNodes(t *testing.T, f *clitest.Cluster) {
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		r.GetNodes()[0].AgeMs, r.GetNodes()[1].AgeMs = 60_000, 9_000
		return nil
	})
	for _, c := range []struct {
		node string
		age  float64
	}{{"node1", 0}, {"node2", 9000}} {
		d := clitest.Decode(t, f.Run("node", "status", c.node, "-o", "json").Want(t, 0).Stdout)
		if got := d["status"].(map[string]any)["age_ms"]; got != c.age {
			t.Errorf("%s: age %v, want %v", c.node, got, c.age)
		}
	}
}

// A node that is being filled shows how far it is and what it waits for.
func TestFillingIsShown(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 5}, testFillingIsShown)
}

func testFillingIsShown(t *testing.T, f *clitest.Cluster) {
	f.AlterStatus(func(s *adminv1.NodeStatus) {
		if s.GetName() == "node2" {
			s.Fillings = []*adminv1.Filling{{Vnode: 1, Complete: true, WaitsFor: "nothing any more"}, {Vnode: 4}, {Vnode: 6, WaitsFor: "node3 is down"}}
		}
	})
	for _, args := range [][]string{{"cluster", "status"}, {"node", "status"}} {
		if got := f.Run(args...).Want(t, 0).Stdout; !strings.Contains(got, "node2 is being filled: 1/3 vnodes, waits: node3 is down") {
			t.Errorf("%v: %s", args, got)
		}
	}
	if got := f.Run("node", "status", "node2").Want(t, 0).Stdout; !strings.Contains(got, "1/3 vnodes, waits: node3 is down") {
		t.Error(got)
	}
}
