package connect_test

import (
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// unaskedFollower returns an orchestrator that does not lead. Unlike follower, it does not make the leader ask for its status.
func unaskedFollower(t *testing.T, f *clitest.Cluster) string {
	t.Helper()
	resp, err := adminv1.NewStatusServiceClient(f.Conn("orch3")).GetOrchestratorStatus(t.Context(), &adminv1.GetOrchestratorStatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if resp.GetStatus().GetLeader() == "orch3" {
		return "orch2"
	}
	return "orch3"
}

// firstUses are commands for which the leader has to know the version of every process.
var firstUses = []string{"namespace set default --feed 1h", "namespace create accounts --conditional"}

func TestSlowProcessIsAwaited(t *testing.T) {
	for _, line := range firstUses {
		clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
			delay(f, orchestrators, []string{unaskedFollower(t, f)}, 300*time.Millisecond)
			f.Run(strings.Fields(line)...).Want(t, 0)
		})
	}
}

func TestSilentProcessCountsWithItsLastVersion(t *testing.T) {
	for _, line := range firstUses {
		clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
			silent := follower(t, f)
			f.Pause(silent)
			defer f.Resume(silent)
			f.Run(strings.Fields(line)...).Want(t, 0)
		})
	}
}

func TestSilentProcessIsNotCalledOld(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		silent := unaskedFollower(t, f)
		f.Pause(silent)
		defer f.Resume(silent)
		epoch := f.Topology().Epoch
		for _, line := range firstUses {
			r := f.Run(strings.Fields(line+" -o json")...).Want(t, 4, silent+" did not answer in time", "try again", `"reason":"NO_ANSWER"`)
			if strings.Contains(r.Stderr, "newer software") || strings.Contains(r.Stderr, "replace") {
				t.Errorf("%s: %s", line, r.Stderr)
			}
		}
		if now := f.Topology().Epoch; now != epoch {
			t.Errorf("the refused commands have changed the epoch from %d to %d", epoch, now)
		}
	})
}

// A new conditional namespace gets its faster writes only if all versions are known.
func TestSilentProcessIsNamedIfANamespaceIsSlower(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Orchestrators: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "first", "--conditional", "--one-round-trip", "off").Want(t, 0)
		for _, name := range orchestrators { // they forget each other's versions
			f.Stop(name)
		}
		f.Start("orch1")
		f.Start("orch2")
		defer f.Start("orch3")
		await.Until(t, "a leader", func() bool { return f.Run("operation", "ls").Code == 0 })
		f.Run("namespace", "create", "second", "--conditional").Want(t, 0, "orch3 did not answer in time", "--one-round-trip on")
	})
}
