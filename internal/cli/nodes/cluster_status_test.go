package nodes_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// With thousands of namespaces the status still fits a screen, and says where the rest is.
func TestClusterStatusListsFewNamespaces(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testClusterStatusListsFewNamespaces)
}

func testClusterStatusListsFewNamespaces(t *testing.T, f *clitest.Cluster) {
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		first := r.GetTopology().GetNamespaces()[0]
		for i := range 1000 {
			ns := proto.CloneOf(first)
			ns.Id, ns.Name = first.GetId()+uint32(i)+1, fmt.Sprint("customer-", i)
			r.Topology.Namespaces = append(r.Topology.Namespaces, ns)
		}
		return nil
	})
	out := f.Run("cluster", "status").Want(t, 0).Stdout
	if lines := strings.Count(out, "\n"); lines > 60 || !strings.Contains(out, "981 namespaces more: kvctl namespace ls") {
		t.Errorf("%d lines:\n%.3000s", lines, out)
	}
}

func TestStatus(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testStatus)
}

func testStatus(t *testing.T, f *clitest.Cluster) {
	f.Crash("node3", sim.Kill)
	time.Sleep(30 * time.Second)
	busy(f, "")
	f.Golden("cluster-status", f.Run("cluster", "status").Want(t, 0).Stdout)
	f.Golden("cluster-status-json", f.Run("cluster", "status", "-o", "json").Want(t, 0).Stdout)
	f.Golden("node-ls", f.Run("node", "ls").Want(t, 0).Stdout)
	f.Golden("node-status", f.Run("node", "status").Want(t, 0).Stdout)
	f.Golden("node-status-2", f.Run("node", "status", "node2").Want(t, 0).Stdout)
	f.Golden("node-status-3", f.Run("node", "status", "#3").Want(t, 0).Stdout)
	if d := clitest.Decode(t, f.Run("node", "status", "#2", "-o", "json").Want(t, 0).Stdout); d["name"] != "node2" || d["status"].(map[string]any)["age_ms"] != 400.0 {
		t.Errorf("document %v", d)
	}
	busy(f, "3 probes failed: deadline") // the real reason is a sentence of 100 columns
	for command, columns := range map[string]int{"cluster status": 80, "node status": 100} {
		for line := range strings.Lines(f.Run(strings.Fields(command)...).Stdout) {
			if n := len([]rune(strings.TrimSuffix(line, "\n"))); n > columns {
				t.Errorf("%s: a line of %d columns: %s", command, n, line)
			}
		}
	}
}

// busy gives the nodes figures, because real ones differ from run to run. Node3 has not reported any. It is unhealthy for the real
// reason unless another one is given.
func busy(f *clitest.Cluster, reason string) {
	load := func(s *adminv1.NodeStatus) {
		i := s.GetIncarnation()
		s.CpuUtilization, s.MemoryBytes, s.DiskUsedBytes, s.DiskAvailableBytes = 0.1*float64(i), 120<<20, 3<<30, 40<<30
		s.Get = &adminv1.OperationStats{PerSecond: 1234.5, P50Us: 310, P99Us: 2200, Total: 1_000_000, Errors: 3}
		s.Put = &adminv1.OperationStats{PerSecond: 4.5, P50Us: 510, P99Us: 12_000, Total: 5000}
		s.Scan = &adminv1.OperationStats{}
		s.RequestsInFlight, s.ClockOffsetMs, s.ClockOpinions, s.ClockOk, s.ClockLeadMs = 7, int64(i)-2, 2, true, 3
		s.UptimeMs, s.Software, s.SampledAtMs = 3_725_000, "v0-test", 1772366400000
		s.Queues = []*adminv1.QueueDepth{{Name: "requests", Depth: 7, Capacity: 4096}, {Name: "replica_calls", Depth: 2}, {Name: "write_bytes", Depth: 3 << 20, Capacity: 256 << 20}}
		switch s.GetName() {
		case "node1":
			s.ClockOk, s.ClockOffsetMs, s.ClockProblem = false, -312, "its clock is off by -312ms"
		case "node2":
			s.Hints = []*adminv1.HintBacklog{{Target: 3, Count: 1500, Bytes: 5 << 20, OldestMs: 1772366400000 - 90_000}}
			s.WriteBacklog = 1500
		}
	}
	f.AlterStatus(load)
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		for _, n := range r.GetNodes() {
			n.Checks, n.Health.SinceMs = nil, 0
			if n.AgeMs = 400; n.GetHealth().GetIncarnation() == 3 {
				n.Status, n.Checks = nil, []*adminv1.HealthCheck{{AgeMs: 61_000, TookMs: 2, Passed: true, What: "slow"}, {AgeMs: 1_000, TookMs: 10_000, What: "no answer"}}
				n.Health.Reason = cmp.Or(reason, n.GetHealth().GetReason())
				continue
			}
			load(n.GetStatus())
		}
		r.Found = nil
		orchestrator := r.GetOrchestrators()[0].GetStatus()
		orchestrator.UptimeMs, orchestrator.AppliedIndex = 61_000, 40
		return nil
	})
}

// What the orchestrators hold back, and why, is part of the status.
func TestStatusTellsWhatHolds(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testStatusTellsWhatHolds)
}

func testStatusTellsWhatHolds(t *testing.T, f *clitest.Cluster) {
	clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
		r.Conditions = []*topologyv1.Condition{{Kind: "frozen", Text: "2 of 5 nodes are unhealthy: nothing is replaced", SinceMs: 1772366400000}}
		return nil
	})
	f.Run("cluster", "status").Want(t, 0, "\n\n2 of 5 nodes are unhealthy: nothing is replaced\n")
	d := clitest.Decode(t, f.Run("cluster", "status", "-o", "json").Want(t, 0).Stdout)
	want := map[string]any{"kind": "frozen", "text": "2 of 5 nodes are unhealthy: nothing is replaced", "since": "2026-03-01T12:00:00Z"}
	if got := d["conditions"].([]any); len(got) != 1 || !maps.Equal(got[0].(map[string]any), want) {
		t.Errorf("document %v", got)
	}
}

func TestStatusBeforeTheRing(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		unformed := func(top *topologyv1.Topology) { top.Ring, top.Namespaces, top.FoundingNodes = nil, nil, 5 }
		clitest.Alter(f, func(r *topologyv1.GetTopologyResponse) error { unformed(r.GetTopology()); return nil })
		clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error { unformed(r.GetTopology()); return nil })
		f.Run("cluster", "status").Want(t, 0, "not formed: 3 of 5 founding nodes have registered")
		f.Run("ring", "show").Want(t, 1, "3 of 5 founding nodes")
		f.Run("ring", "describe", "k").Want(t, 1, "3 of 5 founding nodes")
		f.Run("ring", "distribution").Want(t, 1, "3 of 5 founding nodes")
		f.Run("health").Want(t, 4, "unavailable", "3 of 5 founding nodes")
	})
}

func TestWatch(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testWatch)
}

func testWatch(t *testing.T, f *clitest.Cluster) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	out := &stopAt{text: "orch1", stop: cancel}
	f.RunIn(ctx, func(a *cli.App) { a.Stdout, a.Stderr, a.Terminal = out, out, true }, "cluster", "status", "--watch").Want(t, 0)
	if got := out.got.String(); !strings.HasPrefix(got, "\x1b[H\x1b[2J") || strings.Count(got, "\x1b[2J") != 1 {
		t.Errorf("wrote %q", got)
	}
	f.Run("cluster", "status", "--watch", "--endpoints", "x").Want(t, 2, `"x" is not host:port`)
}

// stopAt calls stop when a text is written.
type stopAt struct {
	text string
	stop func()
	got  strings.Builder
}

func (s *stopAt) Write(p []byte) (int, error) {
	s.got.Write(p)
	if strings.Contains(s.got.String(), s.text) {
		s.stop()
	}
	return len(p), nil
}
