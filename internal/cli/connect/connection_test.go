package connect_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A command waits while the orchestrators elect a leader, which takes them a moment after the old one has failed.
func TestElection(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Crash(leader(t, f), sim.Kill)
		f.Run("namespace", "create", "orders").Want(t, 0, "created namespace orders")
	})
}

func leader(t *testing.T, f *clitest.Cluster) string {
	t.Helper()
	s, err := f.Control("node1").GetClusterStatus(t.Context(), &adminv1.GetClusterStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	return s.GetOrchestrators()[0].GetStatus().GetLeader()
}

// silentAddress is one that takes connections and says nothing.
func silentAddress(t *testing.T, f *clitest.Cluster, host string) string {
	t.Helper()
	if _, err := f.Net.Listen(host + ":1"); err != nil {
		t.Fatal(err)
	}
	return host + ":1"
}

// TestEndpointsInTurn: one endpoint that answers is enough, whatever the others do.
func TestEndpointsInTurn(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testEndpointsInTurn)
}

func testEndpointsInTurn(t *testing.T, f *clitest.Cluster) {
	const refusing = "10.0.9.1:1"
	silent := silentAddress(t, f, "10.0.9.2")
	at := refusing + "," + silent + "," + f.Endpoints()[1]
	f.Run("namespace", "ls", "--endpoints", at).Want(t, 0, "default")
	f.Run("get", "k", "--endpoints", at).Want(t, 3)
	r := f.Run("namespace", "ls", "--endpoints", refusing+","+silent, "-o", "json").Want(t, 4, refusing+" refuses connections", silent+" does not answer")
	if d := clitest.Decode(t, r.Stderr)["details"].(map[string]any); d["cause"] == "" || d["endpoints"] != refusing+","+silent {
		t.Errorf("details %v", d)
	}
	// Those that say nothing do not cost a second each.
	var silents []string
	for i := range 5 {
		s := silentAddress(t, f, fmt.Sprint("10.0.9.", i+3))
		silents = append(silents, s, s)
	}
	began := time.Now()
	f.Run("cluster", "status", "--endpoints", strings.Join(append(silents, f.Endpoints()[2]), ","), "--timeout", "9s").Want(t, 0, "node1")
	if took := time.Since(began); took > 2*time.Second {
		t.Errorf("it takes %s", took)
	}
}

// TestStartingCluster: somebody is there, and says what it waits for.
func TestStartingCluster(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		// A node says so whose disk has lost the topology.
		clitest.Alter(f, func(*topologyv1.GetTopologyResponse) error {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node has no topology yet: it waits for an orchestrator")
		})
		f.Run("get", "k", "--timeout", "1s").Want(t, 4, "it waits for an orchestrator")
		f.Run("ring", "show", "--timeout", "1s").Want(t, 4, "it waits for an orchestrator")
	})
}

// Ctrl-C while a cluster is looked for is no fault of the cluster.
func TestInterruptedWhileConnecting(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		ctx, interrupt := context.WithCancel(context.Background())
		interrupt()
		r := f.RunIn(ctx, func(*cli.App) {}, "get", "k", "--endpoints", silentAddress(t, f, "10.0.9.1")).Want(t, terminal.ExitError, "interrupted before the cluster answered")
		if strings.Contains(r.Stderr, "no cluster") || strings.Contains(r.Stderr, "context canceled") {
			t.Errorf("stderr is %q", r.Stderr)
		}
	})
}
