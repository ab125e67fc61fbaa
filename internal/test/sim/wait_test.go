package sim_test

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// With five replicas, the three other ones that are alive are more than a write waits for. So WAIT has to ask them, and must not wait
// for the one that hangs.
func TestWaitPassesOverAHungReplica(t *testing.T) {
	world(t, sim.Config{Orchestrators: 1, Nodes: 5, Redis: true}, func(t *testing.T, w *sim.World) {
		settings := sim.OnePartition()
		settings.N = new(uint32(5))
		if _, err := create(w.Control("node1"), "five", settings); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		conn := w.Redis("node1")
		defer conn.Close()
		wantReply(t, conn, "+OK", "select", "five")
		w.Pause("node5")
		defer w.Resume("node5")
		time.Sleep(3 * time.Second)
		wantReply(t, conn, ":1", "rpush", "jobs", "a")
		began := time.Now()
		wantReply(t, conn, ":3", "wait", "3", "1000")
		if took := time.Since(began); took > 500*time.Millisecond { // the time is virtual
			t.Errorf("WAIT has taken %s", took)
		}
	})
}
