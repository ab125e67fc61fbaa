package sim_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// Replicas that differ both send their values. One read then keeps more than a client's share of the memory for replies.
func TestALargeValueIsReadFromReplicasThatDiffer(t *testing.T) {
	const size = 9 << 20
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, DiskBytes: 4 << 30}, func(t *testing.T, w *sim.World) {
		set(t, w, map[string]string{"max_value_bytes": "16MiB", "max_batch_bytes": "32MiB"})
		if _, err := create(w.Control("node1"), "app", sim.OnePartition()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		write := func(letter string) []byte {
			c, value := w.ClientOf("node1"), bytes.Repeat([]byte(letter), size)
			defer c.Close()
			if _, err := c.Put(t.Context(), []byte("k"), value, client.Namespace("app")); err != nil {
				t.Fatal(err)
			}
			time.Sleep(3 * time.Second) // until the head is pruned
			return value
		}
		write("a")
		w.Crash("node3", sim.Kill)
		newest := write("b")
		w.Crash("node1", sim.Kill)
		w.Start("node3")

		c := w.ClientOf("node2")
		defer c.Close()
		if got, err := c.Get(t.Context(), []byte("k"), client.Namespace("app")); !bytes.Equal(got.Value, newest) {
			t.Errorf("get: %.10q, %v", got.Value, err)
		}
		scanned := 0
		for got, err := range c.Scan(t.Context(), client.Range{}, client.Namespace("app")) {
			scanned++
			if !bytes.Equal(got.Value, newest) {
				t.Errorf("scan: %.10q, %v", got.Value, err)
			}
		}
		if scanned != 1 {
			t.Errorf("the scan has %d records", scanned)
		}
	})
}
