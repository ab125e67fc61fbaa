package client_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// accounts runs a test with a conditional namespace of that name.
func accounts(t *testing.T, test func(t *testing.T, c *client.Client, in client.CallOption)) {
	t.Helper()
	accountsOf(t, func(t *testing.T, _ *sim.World, c *client.Client, in client.CallOption) { test(t, c, in) })
}

// accountsOf is accounts for tests that need the cluster as well.
func accountsOf(t *testing.T, test func(t *testing.T, w *sim.World, c *client.Client, in client.CallOption)) {
	t.Helper()
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		_, err := w.Control("orch1").CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{
			Name: "accounts", Settings: &adminv1.NamespaceSettings{Conditional: new(true)},
		})
		if err != nil {
			t.Fatal(err)
		}
		c := w.Client()
		defer c.Close()
		test(t, w, c, client.Namespace("accounts"))
	})
}

// A refusal tells that nothing was written, with the reason and the present record.
func TestRefusedChanges(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		ctx, k := context.Background(), []byte("k")
		put := func(value string) {
			t.Helper()
			if _, err := c.Put(ctx, k, []byte(value), in); err != nil {
				t.Fatal(err)
			}
		}
		refused := func(err error, reason string) {
			t.Helper()
			var e *client.Error
			if !errors.As(err, &e) || e.Reason != reason || e.Present == nil || errors.Is(err, client.ErrOutcomeUnknown) {
				t.Errorf("error %+v, want %s with the present record", err, reason)
			}
		}
		put("text")
		_, err := c.Increment(ctx, k, 1, in)
		refused(err, "NOT_A_NUMBER")
		_, err = c.Append(ctx, k, make([]byte, 1<<20-3), in)
		refused(err, "VALUE_TOO_LONG")
		put("-9223372036854775808")
		_, err = c.Increment(ctx, k, -1, in)
		refused(err, "NUMBER_OVERFLOW")
	})
}

func TestLocksMustEnd(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		for _, ttl := range []time.Duration{0, -time.Second, client.Never, client.KeepTTL} {
			if _, err := c.TryLock(t.Context(), []byte("lock"), ttl, in); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("a lock for %d: %v", ttl, err)
			}
		}
	})
}

// Lock waits longer than any single request may take.
func TestLockWaitsForItsHolder(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		if _, err := c.Lock(t.Context(), []byte("lock"), 20*time.Second, in); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		if _, err := c.Lock(ctx, []byte("lock"), time.Second, in); !errors.Is(err, client.ErrConflict) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Lock until the end of its context: %v", err)
		}
		if _, err := c.Lock(t.Context(), []byte("lock"), time.Second, in); err != nil {
			t.Errorf("Lock without a deadline: %v", err)
		}
	})
}

// The context may end between two attempts or within one. The holder is the reason in both cases.
func TestLockEndsWithinAnAttempt(t *testing.T) {
	accountsOf(t, func(t *testing.T, w *sim.World, c *client.Client, in client.CallOption) {
		if _, err := c.Lock(t.Context(), []byte("lock"), time.Hour, in); err != nil {
			t.Fatal(err)
		}
		w.Net.SetLatency(func(_, _ string) (base, jitter time.Duration) { return 10 * time.Millisecond, 0 })
		for wait := 200 * time.Millisecond; wait < 400*time.Millisecond; wait += 10 * time.Millisecond {
			ctx, cancel := context.WithTimeout(t.Context(), wait)
			_, err := c.Lock(ctx, []byte("lock"), time.Second, in)
			cancel()
			if !errors.Is(err, client.ErrConflict) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Lock for %s: %v", wait, err)
			}
		}
	})
}

// An identifier has no effect in other namespaces, so a repetition there could replace what others have written.
func TestRequestIDNeedsAConditionalNamespace(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		once := client.RequestID("once", time.Now())
		var e *client.Error
		if _, err := c.Put(t.Context(), []byte("k"), nil, once); !errors.As(err, &e) || e.Reason != "NOT_CONDITIONAL" {
			t.Errorf("put with an identifier: %v", err)
		}
		if _, err := c.Put(t.Context(), []byte("k"), nil, once, in); err != nil {
			t.Error(err)
		}
	})
}

// That also holds if the client has not heard of the namespace yet.
func TestRequestIDInANewPlainNamespace(t *testing.T) {
	world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		const host = "10.0.2.99"
		c, err := client.New(t.Context(), w.Endpoints(), client.WithDialer(w.Net.Dialer(host)))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		nodes := []string{w.Host("node1"), w.Host("node2"), w.Host("node3")}
		for _, n := range nodes {
			w.Net.Cut(n, host)
		}
		if _, err = w.Control("orch1").CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "new"}); err != nil {
			t.Fatal(err)
		}
		written := make(chan error, 1)
		go func() {
			_, err := c.Put(t.Context(), []byte("k"), nil, client.Namespace("new"), client.RequestID("once", time.Now()))
			written <- err
		}()
		time.Sleep(200 * time.Millisecond)
		for _, n := range nodes {
			w.Net.Heal(n, host)
		}
		err = <-written
		if e, ok := errors.AsType[*client.Error](err); !ok || e.Reason != "NOT_CONDITIONAL" {
			t.Errorf("put with an identifier: %v", err)
		}
	})
}

// An identifier is for one write, and these make several.
func TestRequestIDIsForOneWrite(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		once := client.RequestID("once", time.Now())
		touch := func(old []byte) ([]byte, error) { return append(old, '.'), nil }
		if _, err := c.Update(t.Context(), []byte("k"), touch, in, once); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("update with an identifier: %v", err)
		}
		for range 2 { // the second one waits for the end of the first
			if _, err := c.Lock(t.Context(), []byte("lock"), time.Second, in, once); err != nil {
				t.Fatal(err)
			}
		}
		l, err := c.Lock(t.Context(), []byte("lock"), time.Minute, in, once)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(l.Renew(t.Context()), l.Release(t.Context())); err != nil {
			t.Error(err)
		}
	})
}

// An operation whose condition is a mistake must not be written without one.
func TestConditionsOfABatch(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		for _, no := range []client.CallOption{client.TTL(time.Hour), client.IfVersion(client.Version{})} {
			if _, err := c.Batch(t.Context(), []client.Operation{{Key: []byte("k"), If: no}}, in); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("a batch with an invalid condition: %v", err)
			}
		}
		for _, no := range []client.CallOption{client.IfPresent(), client.RequestID("once", time.Now())} {
			if _, err := c.Batch(t.Context(), []client.Operation{{Key: []byte("k")}}, in, no); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("a batch with an option for single writes: %v", err)
			}
		}
		k := []byte("k")
		for _, no := range []client.Operation{{Key: k, Check: true, If: client.IfAbsent()}, {Key: k, Increment: true}, {Key: k, Append: true}} {
			if _, err := c.Batch(t.Context(), []client.Operation{no}, in); !errors.Is(err, client.ErrInvalidArgument) {
				t.Errorf("a batch with an operation for Commit: %v", err)
			}
		}
		if _, err := c.Get(t.Context(), []byte("k"), in); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("the key was written: %v", err)
		}
	})
}

func TestRequestIDOfAWrongClock(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		k, began := []byte("k"), time.Now()
		_, err := c.Put(t.Context(), k, nil, in, client.RequestID("late", began.Add(time.Hour)))
		if !errors.Is(err, client.ErrInvalidArgument) || errors.Is(err, client.ErrOutcomeUnknown) || !strings.Contains(err.Error(), "clock of the client") {
			t.Errorf("a first attempt in an hour: %v", err)
		}
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("refused after %s", took)
		}
		if _, err := c.Get(t.Context(), k, in); !errors.Is(err, client.ErrNotFound) {
			t.Errorf("the key was written: %v", err)
		}
		// A clock that is a little ahead does no harm.
		if _, err := c.Put(t.Context(), k, nil, in, client.RequestID("soon", time.Now().Add(time.Second))); err != nil {
			t.Error(err)
		}
	})
}

// A client that has not heard of a new namespace yet must not write twice either, because the second write would replace
// what others have written in between. If the namespace is not conditional, it must be able to write all the same.
func TestFirstWriteToANewNamespace(t *testing.T) {
	k, in := []byte("k"), client.Namespace("new")
	writes := map[string]func(*client.Client) error{
		"put": func(c *client.Client) error {
			_, err := c.Put(context.Background(), k, []byte("first"), in)
			return err
		},
		"batch": func(c *client.Client) error {
			r, err := c.Batch(context.Background(), []client.Operation{{Key: k, Value: []byte("first")}}, in)
			if err != nil {
				return err
			}
			return r[0].Err
		},
	}
	for name, write := range writes {
		for _, conditional := range []bool{true, false} {
			world(t, sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
				const host = "10.0.2.99"
				c, err := client.New(t.Context(), w.Endpoints(), client.WithDialer(w.Net.Dialer(host)))
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				other := w.Client()
				defer other.Close()
				if err := write(c); !errors.Is(err, client.ErrNamespaceNotFound) { // this connects the client
					t.Fatal(err)
				}
				nodes := []string{w.Host("node1"), w.Host("node2"), w.Host("node3")}
				for _, n := range nodes {
					w.Net.Cut(n, host)
				}
				_, err = w.Control("orch1").CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{
					Name: "new", Settings: &adminv1.NamespaceSettings{Conditional: &conditional},
				})
				if err != nil {
					t.Fatal(err)
				}
				written := make(chan error, 1)
				go func() { written <- write(c) }()
				time.Sleep(200 * time.Millisecond)
				want := "first"
				if conditional {
					n, err := other.Append(t.Context(), k, []byte(", second"), in)
					if err != nil {
						t.Fatal(err)
					}
					if n.Value > int64(len(", second")) { // otherwise no node has got the first write yet, and it replaces this one
						want = "first, second"
					}
				}
				for _, n := range nodes {
					w.Net.Reset(n, host) // the answer is lost
					w.Net.Heal(n, host)
				}
				if err := <-written; err != nil {
					t.Errorf("%s, conditional %t: %v", name, conditional, err)
				}
				if v, err := other.Get(t.Context(), k, in); err != nil || string(v.Value) != want {
					t.Errorf("%s, conditional %t: the value is %q, %v, want %q", name, conditional, v.Value, err, want)
				}
			})
		}
	}
}

// A new client does not know the time of the cluster, so its first write of a busy key is refused as too old. It must not
// fail for that, nor go to another node, which would compete with the first one for the key.
func TestFirstWriteToABusyKey(t *testing.T) {
	accountsOf(t, func(t *testing.T, w *sim.World, c *client.Client, in client.CallOption) {
		var last client.Number
		for range 300 {
			var err error
			if last, err = c.Increment(t.Context(), []byte("k"), 1, in); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 10 {
			late := w.Client()
			defer late.Close()
			if _, err := late.Get(t.Context(), []byte("none"), in); !errors.Is(err, client.ErrNotFound) {
				t.Fatal(err)
			}
			time.Sleep(time.Second) // it connects to all replicas
			if i%2 == 1 {
				r, err := late.Batch(t.Context(), []client.Operation{{Key: []byte("k"), Value: []byte("7")}}, in, client.WithoutRetries())
				if err != nil || r[0].Err != nil {
					t.Errorf("batch: %+v, %v", r, err)
				}
				continue
			}
			n, err := late.Increment(t.Context(), []byte("k"), 1, in, client.WithoutRetries())
			if err != nil || n.Receipt.Coordinator != last.Receipt.Coordinator {
				t.Errorf("%+v, %v, want one from %s", n, err, last.Receipt.Coordinator)
			}
		}
	})
}

// A batch that no node has begun is not repeated when it is sent again: its outcome is known.
func TestBatchAfterARefusal(t *testing.T) {
	slow.Test(t)
	accountsOf(t, func(t *testing.T, w *sim.World, c *client.Client, in client.CallOption) {
		ops := make([]client.Operation, 20)
		for i := range ops {
			ops[i] = client.Operation{Key: fmt.Append(nil, "k", i), Value: []byte("new")}
			for range 260 { // so many that the key has forgotten some
				if _, err := c.Increment(t.Context(), ops[i].Key, 1, in); err != nil {
					t.Fatal(err)
				}
			}
		}
		late := make([]*client.Client, len(ops)) // they do not know the time of the cluster
		for i := range late {
			late[i] = w.Client()
			defer late[i].Close()
			if _, err := late[i].Get(t.Context(), []byte("none"), in); !errors.Is(err, client.ErrNotFound) {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second) // they connect to all replicas
		var wg sync.WaitGroup
		for i, c := range late {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 100 * time.Microsecond)
				r, err := c.Batch(t.Context(), ops[i:i+1], in)
				if err != nil || r[0].Err != nil {
					t.Errorf("batch %d: %v, %+v", i, err, r)
				}
			})
		}
		w.Stop("node1")
		wg.Wait()
	})
}

// The answer to a client that acquires a lock can be lost. If it comes when the lock has ended, somebody else may hold that.
func TestLockThatEndedBeforeTheAnswer(t *testing.T) {
	accountsOf(t, func(t *testing.T, w *sim.World, other *client.Client, in client.CallOption) {
		const host = "10.0.2.99"
		c, err := client.New(t.Context(), w.Endpoints(), client.WithDialer(w.Net.Dialer(host)))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		k := []byte("lock")
		if l, err := c.TryLock(t.Context(), k, time.Second, in); err != nil || l.Release(t.Context()) != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // it connects to all replicas
		nodes := []string{w.Host("node1"), w.Host("node2"), w.Host("node3")}
		for _, n := range nodes {
			w.Net.Cut(n, host)
		}
		acquired := make(chan error, 1)
		go func() {
			_, err := c.TryLock(context.Background(), k, time.Second, in)
			acquired <- err
		}()
		for range 100 {
			if _, err := other.Get(t.Context(), k, in); err == nil {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		if _, err := other.Lock(t.Context(), k, time.Minute, in); err != nil {
			t.Fatal(err)
		}
		for _, n := range nodes {
			w.Net.Reset(n, host)
			w.Net.Heal(n, host)
		}
		if err := <-acquired; !errors.Is(err, client.ErrConflict) {
			t.Errorf("two clients hold the lock: %v", err)
		}
	})
}

// Keep counts from when the lock was acquired, not from when it is called.
func TestKeepALockThatEndsSoon(t *testing.T) {
	accounts(t, func(t *testing.T, c *client.Client, in client.CallOption) {
		l, err := c.TryLock(t.Context(), []byte("lock"), 3*time.Second, in)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2500 * time.Millisecond)
		ctx, cancel := context.WithCancel(t.Context())
		kept := make(chan error, 1)
		go func() { kept <- l.Keep(ctx) }()
		for range 10 {
			time.Sleep(time.Second)
			if _, err := c.TryLock(t.Context(), []byte("lock"), time.Second, in); !errors.Is(err, client.ErrConflict) {
				t.Fatalf("the lock has ended: %v", err)
			}
		}
		cancel()
		if err := <-kept; err != nil {
			t.Error(err)
		}
	})
}
