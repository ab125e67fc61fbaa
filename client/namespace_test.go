package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestCreateAndDropNamespaces(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		c := w.Client(client.WithNamespace("shop"))
		defer c.Close()
		ctx, key := t.Context(), []byte("cart/1/lamp")
		settings := client.NamespaceSettings{Conditional: true, Partition: "prefix:/:2", Feed: time.Hour, TTL: time.Hour, N: 3}
		w.Crash("node2", sim.Kill)
		for range 6 { // some of them ask the dead node first
			if err := c.CreateNamespace(ctx, "shop", settings); err != nil {
				t.Fatal(err)
			}
			if n, err := c.Increment(ctx, key, 1); err != nil || n.Value != 1 {
				t.Fatalf("a counter in the new namespace: %d, %v", n.Value, err)
			}
			if v, err := c.Get(ctx, key); err != nil || v.ExpiresAt.IsZero() {
				t.Errorf("the counter lacks the TTL of the namespace: %+v, %v", v, err)
			}
			if err := c.CreateNamespace(ctx, "shop", client.NamespaceSettings{}); !errors.Is(err, client.ErrNamespaceExists) {
				t.Errorf("creating it again: %v", err)
			}
			if err := c.DropNamespace(ctx, "shop"); err != nil {
				t.Fatal(err)
			}
			if err := c.DropNamespace(ctx, "shop"); !errors.Is(err, client.ErrNamespaceNotFound) {
				t.Errorf("dropping it again: %v", err)
			}
		}
		for name, settings := range map[string]client.NamespaceSettings{
			"": {}, "two words": {}, "3": {}, "rule": {Partition: "prefix"}, "ttl": {TTL: -time.Second}, "feed": {Feed: -time.Second},
		} {
			if err := c.CreateNamespace(ctx, name, settings); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("%q with %+v: %v", name, settings, err)
			}
		}
		w.Crash("orch1", sim.Kill)
		err := c.CreateNamespace(ctx, "shop", settings)
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("without an orchestrator: %v", err)
		}
	})
}
