//go:build unix

package kvasirtest_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/client/kvasirtest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var key = []byte("key")

func must[T any](result T, err error) T {
	if err != nil {
		panic(err)
	}
	return result
}

// In a bubble, time passes only while everything waits. So this counts the timers that a start waits for, on any machine.
func TestTheStartWaitsForLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the last timers of the cluster
		began := time.Now()
		c, _ := kvasirtest.New(t, client.WithNamespace("redis"))
		must(c.Increment(t.Context(), key, 1))
		if waited := time.Since(began); waited > 300*time.Millisecond {
			t.Errorf("the first write is done after %s of virtual time", waited)
		}
	})
}

func TestClustersAreSeparate(t *testing.T) {
	for range 4 {
		t.Run("", func(t *testing.T) {
			t.Parallel()
			c, _ := kvasirtest.New(t, client.WithNamespace("redis"), client.WithPatience(0))
			if n := must(c.Increment(t.Context(), key, 1)); n.Value != 1 {
				t.Errorf("a new counter is %d", n.Value)
			}
		})
	}
}

func TestAdvance(t *testing.T) {
	c, clock := kvasirtest.New(t)
	ctx := t.Context()
	for _, namespace := range []string{"default", "redis"} {
		in := client.Namespace(namespace)
		for _, ttl := range []time.Duration{time.Hour, 400 * 24 * time.Hour} {
			must(c.Put(ctx, key, []byte("v"), in, client.TTL(ttl)))
			clock.Advance(ttl - time.Minute*30)
			if left := must(c.Get(ctx, key, in)).ExpiresAt.Sub(clock.Now()); left <= 0 || left > 30*time.Minute {
				t.Errorf("%s: the value expires in %s", namespace, left)
			}
			clock.Advance(30 * time.Minute)
			if _, err := c.Get(ctx, key, in); !errors.Is(err, client.ErrNotFound) {
				t.Errorf("%s: after %s: %v", namespace, ttl, err)
			}
		}
	}
}

func TestTheClientFollowsTheClock(t *testing.T) {
	c, clock := kvasirtest.New(t, client.WithNamespace("redis"))
	ctx := t.Context()
	clock.Advance(24 * time.Hour)
	must(c.Increment(ctx, key, 1, client.ExpiresAt(clock.Now().Add(time.Hour))))
	lock := must(c.TryLock(ctx, []byte("lock"), time.Hour))
	mirror := must(c.Mirror(ctx, client.Range{}))
	defer mirror.Close()
	if mirror.Len() != 2 {
		t.Errorf("the mirror has %d records", mirror.Len())
	}

	clock.Advance(2 * time.Hour)
	if _, err := c.Get(ctx, key); !errors.Is(err, client.ErrNotFound) {
		t.Errorf("the counter: %v", err)
	}
	if err := lock.Renew(ctx); !errors.Is(err, client.ErrConflict) {
		t.Errorf("renewing the lock: %v", err)
	}
	if mirror.Len() != 0 {
		t.Errorf("the mirror still has %d records", mirror.Len())
	}
	must(c.Put(ctx, key, []byte("new")))
	var last client.Change
	for change, err := range c.Watch(ctx, client.Range{Prefix: key}, client.FromStart(), client.UntilNow()) {
		if must(change, err).Kind == client.Stored {
			last = change
		}
	}
	if string(last.Value) != "new" {
		t.Errorf("a watch until now ends with %q", last.Value)
	}
}

// BenchmarkNew has the figure of docs/use/go-testing.md.
func BenchmarkNew(b *testing.B) {
	for b.Loop() {
		c, _ := kvasirtest.New(b, client.WithNamespace("redis"))
		must(c.Increment(b.Context(), key, 1))
	}
}
