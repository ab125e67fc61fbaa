package sim_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// A node that cannot write its log ends instead of acknowledging writes. When the disk works again, it has all writes
// that it acknowledged.
func TestBrokenLogEndsTheNode(t *testing.T) {
	world(t, sim.Config{Seed: 21, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		for i := range 50 {
			put(t, c, fmt.Sprint("k", i), "before", client.W("all"))
		}
		w.Break("node2", sim.LogBroken)
		for i := range 50 {
			put(t, c, fmt.Sprint("k", i), "during")
		}
		select {
		case <-w.Died("node2"):
		case <-time.After(10 * time.Second):
			t.Fatal("a node goes on without its log")
		}
		if w.DiskErrors("node2") == 0 {
			t.Fatal("no operation failed")
		}
		w.Crash("node2", sim.Kill)
		w.Break("node2", sim.NoFault)
		w.Start("node2")
		// There are no hints for the writes that it coordinated when its log broke.
		time.Sleep(2 * time.Minute)
		for i := range 50 {
			want(t, c, fmt.Sprint("k", i), "during", client.FromReplica("node2"))
		}
	})
}

// A node without disk space refuses writes and serves reads, or ends. It continues once there is space. The cluster
// serves all the time.
func TestFullDisk(t *testing.T) {
	for seed := uint64(22); seed < 26; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			world(t, sim.Config{Seed: seed, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
				c := w.Client()
				defer c.Close()
				put(t, c, "k", "before", client.W("all"))
				w.Break("node2", sim.DiskFull)
				time.Sleep(time.Duration(seed-22) * time.Second)
				for i := range 200 {
					put(t, c, fmt.Sprint("k", i), "during")
				}
				want(t, c, "k", "before")
				ended := false
				select {
				case <-w.Died("node2"):
					ended = true
					w.Crash("node2", sim.Kill)
				case <-time.After(5 * time.Second):
					want(t, c, "k", "before", client.FromReplica("node2"))
				}
				w.Break("node2", sim.NoFault)
				if ended {
					w.Start("node2")
				}
				// Hints that were refused are sent again once there is space.
				time.Sleep(2 * time.Minute)
				for i := range 200 {
					want(t, c, fmt.Sprint("k", i), "during", client.FromReplica("node2"))
				}
			})
		})
	}
}

// Broken connections fail no operation. Lost datagrams make no node count as dead.
func TestResetsAndLoss(t *testing.T) {
	world(t, sim.Config{Seed: 26, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		w.Net.SetLoss(0.2)
		for i := range 40 {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			if _, err := c.Put(ctx, fmt.Append(nil, "k", i), []byte("v")); err != nil {
				t.Fatalf("put %d: %v", i, err)
			}
			cancel()
			a, b := fmt.Sprint("node", 1+i%3), fmt.Sprint("node", 1+(i+1)%3)
			w.Net.Reset(w.Host(a), w.Host(b))
			time.Sleep(500 * time.Millisecond)
		}
		w.Net.SetLoss(0)
		time.Sleep(10 * time.Second)
		for i := range 40 {
			if _, err := c.Get(context.Background(), fmt.Append(nil, "k", i), client.R("all")); errors.Is(err, client.ErrNotFound) || err != nil {
				t.Errorf("k%d: %v", i, err)
			}
		}
	})
}
