package connect_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// delay makes each message between two groups of processes take some time.
func delay(f *clitest.Cluster, some, others []string, d time.Duration) {
	hosts := func(names []string) (out []string) {
		for _, name := range names {
			out = append(out, f.Host(name))
		}
		return out
	}
	a, b := hosts(some), hosts(others)
	f.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
		if (slices.Contains(a, from) && slices.Contains(b, to)) || (slices.Contains(b, from) && slices.Contains(a, to)) {
			return d, 0
		}
		return 0, 0
	})
}

var orchestrators = []string{"orch1", "orch2", "orch3"}

// follower returns an orchestrator that does not lead.
func follower(t *testing.T, f *clitest.Cluster) string {
	t.Helper()
	if leader(t, f) == "orch3" {
		return "orch2"
	}
	return "orch3"
}

// A node does not send a change to a second orchestrator because the first one is slow.
func TestSlowChangeIsSentOnce(t *testing.T) {
	var connections atomic.Int64 // from node1 to orchestrators: it makes one for each request that it sends
	count := func(c *node.Config) {
		dial := c.Seams.Dial
		c.Seams.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if c.Name == "node1" && strings.HasSuffix(address, ":7390") {
				connections.Add(1)
			}
			return dial(ctx, address)
		}
	}
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3, Node: count}, func(t *testing.T, f *clitest.Cluster) {
		delay(f, []string{"node1"}, orchestrators, 300*time.Millisecond)
		connections.Store(0)
		if _, err := f.Control("node1").ConvertNamespace(t.Context(), &adminv1.ConvertNamespaceRequest{Name: "default", Conditional: true}); err != nil {
			t.Fatal(err)
		}
		if n := connections.Load(); n != 1 {
			t.Errorf("the node has sent the change %d times", n)
		}
	})
}

// kvctl does not send a change again if the answer is lost. The second attempt could be refused although the first one took effect.
func TestLostAnswerOfAChange(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		broken := status.Error(codes.Unavailable, "connection reset")
		clitest.Alter(f, func(r *adminv1.ConvertNamespaceResponse) error {
			if r.GetOperation() == nil { // the dry run
				return nil
			}
			return broken
		})
		clitest.Alter(f, func(*adminv1.CreateNamespaceResponse) error { return broken })
		requests := clitest.Requests[*adminv1.ConvertNamespaceRequest](f)
		f.Run("namespace", "set", "default", "--redis").Want(t, 4, "outcome unknown", f.Endpoints()[0], "kvctl events")
		if sent := slices.DeleteFunc(requests(), (*adminv1.ConvertNamespaceRequest).GetDryRun); len(sent) != 1 {
			t.Errorf("the conversion was requested %d times", len(sent))
		}
		f.Run("namespace", "create", "orders", "-o", "json").Want(t, 4, `"reason":"OUTCOME_UNKNOWN"`)

		ctx, interrupt := context.WithCancel(t.Context())
		clitest.Alter(f, func(*adminv1.DropNamespaceResponse) error {
			interrupt()
			time.Sleep(time.Second)
			return nil
		})
		f.RunIn(ctx, func(*cli.App) {}, "namespace", "drop", "orders", "--yes").Want(t, 1, "outcome unknown", "interrupted")
	})
}

// An endpoint that does not answer in time is named.
func TestSilentEndpoint(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		hang := func() error {
			time.Sleep(3 * time.Second)
			return nil
		}
		clitest.Intercept(f, func(*adminv1.GetClusterStatusRequest) error { return hang() })
		clitest.Intercept(f, func(*adminv1.UpdateSettingsRequest) error { return hang() })
		clitest.Intercept(f, func(*adminv1.ListHintsRequest) error { return hang() })
		clitest.Intercept(f, func(*adminv1.PauseRepairRequest) error { return hang() })
		silent := f.Endpoints()[0] + " did not answer within 2s"
		f.Run("health", "--timeout", "2s").Want(t, 4, silent, "--timeout")
		f.Run("hints", "ls", "--timeout", "2s").Want(t, 4, silent, "--timeout")
		f.Run("config", "set", "max_hints", "5", "--timeout", "2s").Want(t, 4, "outcome unknown", silent)
		f.Run("repair", "pause", "node1", "--timeout", "2s", "-o", "json").Want(t, 4, `"reason":"OUTCOME_UNKNOWN"`, "node1")
		time.Sleep(3 * time.Second) // until the hooks have returned

		f.Unaltered()
		unconnected := silentAddress(t, f, "10.0.9.1")
		f.Run("health", "--endpoints", unconnected, "--timeout", "1s").Want(t, 4, unconnected+" does not answer")
	})
}

// A node waits for the orchestrators as long as its client does, and says in time which one is silent.
func TestSlowOrchestrator(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		delay(f, []string{"node1"}, []string{"orch1"}, 900*time.Millisecond)
		f.Run("config", "set", "max_hints", "5", "--wait=false", "--timeout", "20s").Want(t, 0, "max_hints")
		f.Run("operation", "ls", "--timeout", "20s").Want(t, 0)
		silent := "orchestrator " + f.Host("orch1") + ":7390 did not answer in time"
		f.Run("config", "set", "max_hints", "6", "--timeout", "3s").Want(t, 4, "outcome unknown", silent)
		f.Run("operation", "ls", "--timeout", "3s").Want(t, 4, silent, "--timeout")
	})
}

// An orchestrator that forwards a request names the leader that is silent.
func TestSlowLeader(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		leads, follows := leader(t, f), follower(t, f)
		delay(f, []string{leads}, []string{follows}, 300*time.Millisecond)
		at, silent := f.Host(follows)+":7390", "orchestrator "+f.Host(leads)+":7390 did not answer in time"
		f.Run("config", "set", "max_hints", "6", "--endpoints", at, "--timeout", "1s").Want(t, 4, "outcome unknown", silent)
		f.Run("operation", "ls", "--endpoints", at, "--timeout", "1s").Want(t, 4, silent)
	})
}

// While the orchestrators hang, a node describes the cluster within any timeout, and names them when it refuses a change.
func TestPausedOrchestrator(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Pause("orch1")
		defer f.Resume("orch1")
		f.Run("cluster", "status", "--timeout", "1s").Want(t, 0, "node3")
		f.Run("namespace", "create", "orders").Want(t, 4, "no leader", f.Host("orch1")+":7390")
	})
}
