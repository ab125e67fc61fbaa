package sim_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// The nodes' reports show whether writes and reads succeed: first with a full disk, then also with a dead node.
func TestTheJudgeSaysWhetherWritesSucceed(t *testing.T) {
	world(t, sim.Config{Seed: 27, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		check := func(when string, writable bool) {
			t.Helper()
			s := status(t, w.Control("node3"))
			top, err := topology.FromProto(s.GetTopology())
			if err != nil {
				t.Fatal(err)
			}
			nodes := map[uint64]topology.Availability{}
			for _, n := range s.GetNodes() {
				nodes[n.GetHealth().GetIncarnation()] = topology.AvailabilityOf(n.GetHealth(), n.GetStatus())
			}
			service := top.Evaluator(nodes).Service(top.Namespace("default"))
			if (service.NotWritable == 0) != writable || service.NotReadable > 0 {
				t.Errorf("%s: %+v", when, service)
			}
			if _, err := c.Put(timeout(t, 3*time.Second), []byte("k"), []byte(when)); (err == nil) != writable {
				t.Errorf("%s: a put ends with %v", when, err)
			}
			if _, err := c.Get(timeout(t, 3*time.Second), []byte("before")); err != nil {
				t.Errorf("%s: a get ends with %v", when, err)
			}
		}
		put(t, c, "before", "v")
		check("all is well", true)
		w.Break("node1", sim.DiskFull)
		for range 20 {
			put(t, c, "k", "until it is noticed")
			time.Sleep(500 * time.Millisecond)
		}
		check("a disk is full", true)
		w.Crash("node2", sim.Kill)
		time.Sleep(10 * time.Second)
		check("a disk is full and a node dead", false)
		// No replica has stored the value.
		_, err := c.Put(timeout(t, 3*time.Second), []byte("k"), []byte("late"))
		if err == nil || errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "1 of 3 replicas can store the value, 2 are needed; down: node2; disk is nearly full: node1") {
			t.Errorf("a put ends with %v", err)
		}
		w.Break("node1", sim.NoFault)
		time.Sleep(10 * time.Second)
		check("there is room again", true)
	})
}
