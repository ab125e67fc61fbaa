package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// plainWrites are the calls that write a key of a plain namespace.
var plainWrites = map[string]func(ctx context.Context, c *client.Client, key []byte) error{
	"put": func(ctx context.Context, c *client.Client, key []byte) error {
		return errorOf(c.Put(ctx, key, []byte("mine")))
	},
	"delete": func(ctx context.Context, c *client.Client, key []byte) error { return errorOf(c.Delete(ctx, key)) },
	"new TTL": func(ctx context.Context, c *client.Client, key []byte) error {
		return errorOf(c.SetTTL(ctx, key, time.Hour))
	},
	"batch": func(ctx context.Context, c *client.Client, key []byte) error {
		results, err := c.Batch(ctx, []client.Operation{{Key: key, Value: []byte("mine")}})
		if err != nil {
			return err
		}
		return results[0].Err
	},
}

// withLostReply makes a call with a new client, as kvctl does. meanwhile runs after the call has taken effect, and before it is repeated.
func withLostReply(t *testing.T, w *sim.World, call func(*client.Client) error, meanwhile func()) error {
	loss := sim.NewReplyLoss(w.Dialer(sim.Operator))
	c, err := client.New(t.Context(), w.Endpoints(), client.WithDialer(loss.Dial))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range 20 { // so that it is connected to all nodes
		_, _ = c.Get(t.Context(), fmt.Append(nil, i))
	}
	loss.Begin()
	returned := make(chan error)
	go func() { returned <- call(c) }()
	time.Sleep(100 * time.Millisecond)
	meanwhile()
	loss.End()
	return <-returned
}

func TestARepeatedWriteTakesEffectOnce(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		other := w.Client()
		defer other.Close()
		put := func(key []byte, value string) client.Version {
			receipt, err := other.Put(t.Context(), key, []byte(value))
			if err != nil {
				t.Fatal(err)
			}
			return receipt.Version
		}
		versionOf := func(key []byte) client.Version {
			v, _ := other.Get(t.Context(), key)
			return v.Receipt.Version
		}
		for name, write := range plainWrites {
			key := []byte(name)
			call := func(c *client.Client) error { return write(t.Context(), c, key) }

			older := put(key, "older")
			var first client.Version
			err := withLostReply(t, w, call, func() { first = versionOf(key) })
			if now := versionOf(key); err != nil || first == older || now != first {
				t.Errorf("%s by the only writer: %v; the key had %s, then %s, and has %s", name, err, older, first, now)
			}

			put(key, "older")
			var later client.Version
			err = withLostReply(t, w, call, func() { later = put(key, "later") })
			if now := versionOf(key); !errors.Is(err, client.ErrOutcomeUnknown) || now != later {
				t.Errorf("%s before another write: %v; that one had %s, and the key has %s", name, err, later, now)
			}
		}
	})
}

func TestCallsOfOneBatchTakeEffectOnce(t *testing.T) {
	accountsOf(t, func(t *testing.T, w *sim.World, other *client.Client, conditional client.CallOption) {
		for name, in := range map[string]client.CallOption{"plain": client.Namespace("default"), "conditional": conditional} {
			ops := []client.Operation{{Key: []byte("a"), Value: []byte("mine")}, {Key: []byte("b"), Value: []byte("mine")}}
			var results []client.Result
			err := withLostReply(t, w, func(c *client.Client) (err error) {
				one := client.OneBatch(&client.Attempts{})
				if _, err := c.Batch(within(t, 50*time.Millisecond), ops, in, one); !errors.Is(err, client.ErrOutcomeUnknown) {
					return fmt.Errorf("the first call: %w", err)
				}
				time.Sleep(time.Second)
				results, err = c.Batch(t.Context(), ops, in, one)
				return err
			}, func() {
				if _, err := other.Put(t.Context(), []byte("a"), []byte("later"), in); err != nil {
					t.Fatal(err)
				}
			})
			if err != nil || results[1].Err != nil {
				t.Fatalf("%s: %v, %v", name, err, results)
			}
			if v, err := other.Get(t.Context(), []byte("a"), in); string(v.Value) != "later" {
				t.Errorf("%s: the later write has become %q: %v", name, v.Value, err)
			}
		}
	})
}

// The clocks differ, and each key is written again at once.
func TestACrashFailsNoCallOfTheOnlyWriter(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		w.SetClock("node1", 100*time.Millisecond)
		w.SetClock("node2", -100*time.Millisecond)
		c := w.Client()
		defer c.Close()
		for _, node := range []string{"node1", "node2", "node3"} {
			until, failures := time.Now().Add(500*time.Millisecond), make(chan error)
			const writers = 12
			for i := range writers {
				go func() {
					var err error
					for err == nil && time.Now().Before(until) {
						for _, name := range []string{"put", "new TTL", "delete", "batch"} {
							err = errors.Join(err, plainWrites[name](t.Context(), c, fmt.Append(nil, "k", i)))
						}
					}
					failures <- err
				}()
			}
			time.Sleep(100 * time.Millisecond)
			w.Crash(node, sim.Kill)
			for range writers {
				if err := <-failures; err != nil {
					t.Errorf("while %s crashes: %v", node, err)
				}
			}
			w.Start(node)
			time.Sleep(15 * time.Second)
		}
	})
}
