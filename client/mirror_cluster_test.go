package client_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// A mirror follows a feed without values, also when another namespace takes the name. It asks no reporting node.
func TestMirrorOfACluster(t *testing.T) {
	slow.Test(t)
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Reporting: 2, Vnodes: 8}, func(t *testing.T, w *sim.World) {
		c, ctx, control := w.Client(), t.Context(), w.Control("node1")
		defer c.Close()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		for range 10 {
			if _, err := c.Mirror(ctx, client.Range{}, client.Interrupted(func(err error) { t.Error(err) })); !errors.Is(err, client.ErrFeedOff) {
				t.Fatalf("without a feed: %v", err)
			}
		}
		for _, name := range []string{"next", "shop"} {
			must(control.CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{
				Name: name, Settings: &adminv1.NamespaceSettings{FeedMs: new(uint64(3_600_000)), FeedValues: new(false)},
			}))
			must(c.Put(ctx, []byte("a"), []byte(name), client.Namespace(name)))
		}
		shop := client.Namespace("shop")
		m, err := c.Mirror(ctx, client.Range{}, shop)
		must(m, err)
		defer m.Close()
		want := func(records string) {
			t.Helper()
			time.Sleep(3 * time.Second)
			got := ""
			for r := range m.All() {
				got += fmt.Sprintf("%s=%s ", r.Key, r.Value)
			}
			if got != records || m.Err() != nil {
				t.Errorf("the mirror has %q, want %q: %v", got, records, m.Err())
			}
		}
		must(c.Put(ctx, []byte("b"), []byte("1"), shop))
		must(c.Put(ctx, []byte("c"), []byte("1"), shop))
		want("a=shop b=1 c=1 ")
		must(c.Delete(ctx, []byte("c"), shop))
		want("a=shop b=1 ")
		must(control.RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: "next", To: "shop", Swap: true}))
		want("a=next ")
		c.Close()
		for range m.Changes(ctx) {
		}
		if !errors.Is(m.Err(), client.ErrClosed) {
			t.Errorf("after the client was closed: %v", m.Err())
		}
	})
}

// A change is told once a majority has it. A read of one replica may then find the value before.
func TestMirrorReadsFromAMajority(t *testing.T) {
	slow.Test(t)
	world(t, sim.Config{Seed: 1, Nodes: 4, Orchestrators: 1, Vnodes: 8}, func(t *testing.T, w *sim.World) {
		set := &adminv1.NamespaceSettings{FeedMs: new(uint64(3_600_000)), FeedValues: new(false), ReadQuorum: new("one")}
		if _, err := w.Control("node1").CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "shop", Settings: set}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		reader, writer, shop := w.ClientOf("node3"), w.ClientOf("node4"), client.Namespace("shop")
		defer reader.Close()
		defer writer.Close()
		m, err := reader.Mirror(t.Context(), client.Range{}, shop)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()
		w.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if from == w.Host("node4") && to == w.Host("node3") {
				return 100 * time.Millisecond, 0
			}
			return 0, 0
		})
		time.Sleep(time.Second)
		for i := range 20 {
			if _, err := writer.Put(t.Context(), []byte{byte(i)}, []byte("v"), shop); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}
		if time.Sleep(10 * time.Second); m.Len() != 20 {
			t.Errorf("the mirror has %d of 20 records", m.Len())
		}
	})
}
