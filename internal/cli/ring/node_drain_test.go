package ring_test

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestDrainAReportingNode(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3, Reporting: 2}, testDrainAReportingNode)
}

func testDrainAReportingNode(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "set", "default", "--reporting", "degrade", "--reporting-copies", "1").Want(t, 0)
	time.Sleep(20 * time.Second) // the copies are in sync
	f.Run("node", "drain", "report1").Want(t, 2, "--yes", "Do you want to move 4 copies for reports from report1")
	f.Run("node", "drain", "report1", "--undo", "--wait").Want(t, 2, "at once")
	f.Run("node", "drain", "report1", "--undo").Want(t, 0, "is not drained")
	f.Run("ring", "plan", "--remove", "report1").Want(t, 2, "kvctl node drain report1")
	f.Run("node", "replace", "report1", "report2").Want(t, 2, "kvctl node drain report1")

	f.Run("node", "drain", "report1", "--yes").Want(t, 0, "report1 is drained: it still has to move 4 copies")
	f.Run("node", "drain", "report1", "--yes", "--wait").Want(t, 0, "report1 is drained: it has no copies", "--undo")
	f.Run("node", "status", "report1").Want(t, 0, "copies", "0, drained")
	f.Run("reporting", "status").Want(t, 0, "report1 is drained; to give it copies again: kvctl node drain report1 --undo")
	// Nobody is left to take those of the other one.
	f.Run("node", "drain", "report2").Want(t, 2, "delete the 8 copies on report2?", "reports will be refused")
	if d := clitest.Decode(t, f.Run("node", "drain", "report2", "--yes", "--wait", "-o", "json").Want(t, 0).Stdout); d["drained"] != true || d["copies"] != 0.0 {
		t.Errorf("document %v", d)
	}
	f.Run("reporting", "status").Want(t, 0, "every reporting node is drained")
	f.Run("node", "drain", "report2", "--undo").Want(t, 0, "report2 is given copies again")
	if d := clitest.Decode(t, f.Run("reporting", "status", "-o", "json").Want(t, 0).Stdout); len(d["drained"].([]any)) != 1 {
		t.Errorf("document %v", d)
	}
}
