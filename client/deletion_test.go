package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// fill stores records with the keys prefix00000 to one below prefix n.
func fill(t *testing.T, c *client.Client, prefix string, n int) {
	t.Helper()
	var ops []client.Operation
	for i := range n {
		ops = append(ops, client.Operation{Key: fmt.Appendf(nil, "%s%05d", prefix, i), Value: []byte("v")})
	}
	results, err := c.Batch(context.Background(), ops)
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range results {
		if r.Err != nil {
			t.Fatal(r.Err)
		}
	}
}

// left returns the first keys that there are, at most five, and how many there are.
func left(t *testing.T, c *client.Client) (first []string, n int) {
	t.Helper()
	for rec, err := range c.Scan(context.Background(), client.Range{KeysOnly: true}) {
		if err != nil {
			t.Fatal(err)
		}
		if n++; n <= 5 {
			first = append(first, string(rec.Key))
		}
	}
	return first, n
}

func TestDeleteRange(t *testing.T) {
	world(t, sim.Config{Seed: 5, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		fill(t, c, "k", 2500)
		fill(t, c, "l", 3)
		for _, d := range []client.Deletion{{}, {All: true, Prefix: []byte("k")}} {
			if n, err := c.DeleteRange(ctx, d); n != 0 || !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("%+v: %d, %v", d, n, err)
			}
		}
		if first, n := left(t, c); n != 2503 {
			t.Fatalf("a refused deletion left %d records, %v", n, first)
		}
		var heard []int
		n, err := c.DeleteRange(ctx, client.Deletion{Prefix: []byte("k"), Start: []byte("k00002"), End: []byte("k02499"), Progress: func(n int) { heard = append(heard, n) }})
		if err != nil || n != 2497 || len(heard) < 3 || heard[len(heard)-1] != n {
			t.Errorf("%d deleted, %v; progress %v", n, err, heard)
		}
		if first, n := left(t, c); n != 6 || strings.Join(first, " ") != "k00000 k00001 k02499 l00000 l00001" {
			t.Errorf("%d left: %v", n, first)
		}
		if n, err := c.DeleteRange(ctx, client.Deletion{Prefix: []byte("k")}); n != 3 || err != nil {
			t.Errorf("%d deleted, %v", n, err)
		}
		if n, err := c.DeleteRange(ctx, client.Deletion{All: true}); n != 3 || err != nil {
			t.Errorf("%d deleted, %v", n, err)
		}
		if _, n := left(t, c); n != 0 {
			t.Errorf("%d left", n)
		}
	})
}

// A deletion that fails says how far it came, and another one goes on.
func TestDeleteRangeGoesOn(t *testing.T) {
	world(t, sim.Config{Seed: 6, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client(client.WithPatience(0))
		defer c.Close()
		ctx := context.Background()
		fill(t, c, "k", 3000)
		crashed := false
		d := client.Deletion{Prefix: []byte("k"), Progress: func(int) {
			if !crashed {
				crashed = true
				w.Crash("node2", sim.Kill)
				time.Sleep(3 * time.Second)
			}
		}}
		n, err := c.DeleteRange(ctx, d, client.W("all"))
		if n < 1000 || n >= 3000 || !errors.Is(err, client.ErrUnavailable) || !strings.Contains(err.Error(), fmt.Sprintf(`deletion stopped after %d of the records, with none left up to the key "k00999"`, n)) {
			t.Fatalf("%d deleted: %v", n, err)
		}
		_, still := left(t, c)
		w.Start("node2")
		time.Sleep(5 * time.Second)
		if rest, err := c.DeleteRange(ctx, d, client.W("all")); err != nil || rest != still {
			t.Errorf("%d deleted in the end, of %d: %v", rest, still, err)
		}
		if _, n := left(t, c); n != 0 {
			t.Errorf("%d left", n)
		}
	})
}

// Keys that fill more than a batch are deleted in several, and one that is longer than a batch by
// itself.
func TestDeleteRangeWithSmallBatches(t *testing.T) {
	world(t, sim.Config{Seed: 7, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client()
		defer c.Close()
		ctx := context.Background()
		fill(t, c, "k", 100)
		long := []byte("k00050" + strings.Repeat("x", 100))
		if _, err := c.Put(ctx, long, nil); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Control("orch1").UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"max_value_bytes": "10", "max_batch_bytes": "50"}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(3 * time.Second)
		if n, err := c.DeleteRange(ctx, client.Deletion{All: true}); n != 101 || err != nil {
			t.Errorf("%d deleted, %v", n, err)
		}
	})
}
