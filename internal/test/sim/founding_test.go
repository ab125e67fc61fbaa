package sim_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Orchestrators that lost all their disks do not found a new cluster while nodes of the old one ask for it, whichever
// starts first. The nodes continue to serve, even after a restart.
func TestLostOrchestratorsFoundNoNewCluster(t *testing.T) {
	for _, orchestrators := range []int{1, 3} {
		t.Run(fmt.Sprint(orchestrators), func(t *testing.T) {
			world(t, sim.Config{Seed: 71, Nodes: 3, Orchestrators: orchestrators}, func(t *testing.T, w *sim.World) {
				c := w.Client()
				defer c.Close()
				put(t, c, "k", "before")
				loseOrchestrators(w, orchestrators)
				w.Stop("node2")
				for i := range orchestrators {
					w.Start(fmt.Sprint("orch", i+1))
				}
				time.Sleep(10 * time.Second)
				w.Start("node2")
				time.Sleep(10 * time.Second)
				_, err := w.Control("node1").CreateNamespace(context.Background(), &adminv1.CreateNamespaceRequest{Name: "new"})
				e := kverror.AsError(err)
				if e == nil || e.Code != codes.FailedPrecondition || !strings.Contains(e.Message, "kvctl recover") {
					t.Errorf("error = %v, want one that names kvctl recover", err)
				}
				put(t, c, "k", "after")
				want(t, c, "k", "after")
				// kvctl recover must not take them for the orchestrators of the cluster.
				if v := look(t, operator(w, nil)); v.Refusal() != nil {
					t.Errorf("the cluster cannot be recovered: %v", v.Refusal())
				}
			})
		})
	}
}

// If one of three orchestrators loses its disk, it gets everything from the others.
func TestOneLostOrchestratorJoinsAgain(t *testing.T) {
	world(t, sim.Config{Seed: 72, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World) {
		loseOrchestrators(w, 1)
		w.Start("orch1")
		time.Sleep(10 * time.Second)
		if _, err := w.Control("orch1").CreateNamespace(context.Background(), &adminv1.CreateNamespaceRequest{Name: "new"}); err != nil {
			t.Error(err)
		}
	})
}

// An orchestrator that lost its disk does not vote for one that lacks changes, and says why the cluster cannot be
// changed. Everything continues when the orchestrator with all changes is back.
func TestEmptiedOrchestratorDoesNotVote(t *testing.T) {
	world(t, sim.Config{Seed: 73, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World) {
		w.Crash("orch3", sim.Kill)
		time.Sleep(5 * time.Second)
		if _, err := create(w.Control("node1"), "later", nil); err != nil { // orch1 and orch2 have it
			t.Fatal(err)
		}
		loseOrchestrators(w, 1)
		w.Crash("orch2", sim.Kill)
		w.Start("orch1")
		w.Start("orch3")
		time.Sleep(20 * time.Second)
		_, err := create(w.Control("node1"), "other", nil)
		wantReason(t, err, codes.Unavailable, kverror.ReasonNoLeader)
		for _, name := range []string{"orch1", "orch3"} {
			if s := orchestratorStatus(t, w, name); s.GetLeader() != "" || !strings.Contains(s.GetRefusal(), "kvctl recover") {
				t.Errorf("%s says of itself: %v", name, s)
			}
		}
		if v := look(t, operator(w, nil)); v.Refusal() != nil {
			t.Errorf("the cluster cannot be recovered if orch2 is lost, too: %v", v.Refusal())
		}
		w.Start("orch2")
		time.Sleep(10 * time.Second)
		if _, err := create(w.Control("node1"), "other", nil); err != nil {
			t.Error(err)
		}
		if _, err := create(w.Control("node1"), "later", nil); err == nil || !strings.Contains(err.Error(), "exists") {
			t.Errorf("an acknowledged change is undone: %v", err)
		}
		w.Crash("orch2", sim.Kill)
		time.Sleep(5 * time.Second)
		if _, err := create(w.Control("node1"), "more", nil); err != nil {
			t.Errorf("orch1 does not count again: %v", err)
		}
	})
}

// Two of three orchestrators lost their disks. The third one may lack changes, so people have to recover the cluster.
func TestTwoEmptiedOrchestrators(t *testing.T) {
	world(t, sim.Config{Seed: 74, Nodes: 3, Orchestrators: 3}, func(t *testing.T, w *sim.World) {
		loseOrchestrators(w, 2)
		w.Start("orch1")
		w.Start("orch2")
		time.Sleep(20 * time.Second)
		_, err := create(w.Control("node1"), "new", nil)
		wantReason(t, err, codes.Unavailable, kverror.ReasonNoLeader)
		s := recoverState(t, operator(w, nil))
		for i := range 3 {
			name := fmt.Sprint("orch", i+1)
			w.Crash(name, sim.Kill)
			w.Wipe(name)
			w.Recover(name, s)
			w.Start(name)
		}
		began(t, w, 1, "node1", "node2", "node3")
		if _, err := create(w.Control("node1"), "new", nil); err != nil {
			t.Error(err)
		}
	})
}

func orchestratorStatus(t *testing.T, w *sim.World, name string) *adminv1.OrchestratorStatus {
	t.Helper()
	resp, err := adminv1.NewStatusServiceClient(w.Conn(name)).GetOrchestratorStatus(timeout(t, 2*time.Second), &adminv1.GetOrchestratorStatusRequest{})
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return resp.GetStatus()
}
