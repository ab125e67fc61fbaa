package keyspace

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// namespace is a Cluster with a notifier. Its feed tells only what the test passes on.
type namespace struct {
	feed     chan client.Change
	follower *Notifier
	// scanTime is how long a scan takes to reach the records.
	scanTime time.Duration

	mu      sync.Mutex
	records map[string]client.Change
	last    hlc.Timestamp
	down    bool
	events  []string
}

func newNamespace() *namespace {
	return &namespace{feed: make(chan client.Change), records: map[string]client.Change{}}
}

func (n *namespace) follow(t *testing.T, keys int) {
	n.follower = New(Config{
		Cluster: n, Logger: slog.New(slog.DiscardHandler), RoomBytes: func() int { return keys * (expiryBytes + 4) },
		Emit:   func(event string, key []byte) { n.note(event + " " + string(key)) },
		Missed: func() { n.note("missed") },
	})
	n.follower.EnableExpired()
	go n.follower.Run(t.Context())
	n.feed <- client.Change{Kind: client.Watermark, Now: uint64(hlc.At(time.Now().UnixMilli()))}
	synctest.Wait()
}

func (n *namespace) note(event string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.events = append(n.events, event)
}

func (n *namespace) write(kind client.ChangeKind, key string, ttl time.Duration) client.Change {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.last = max(n.last+1, hlc.At(time.Now().UnixMilli()))
	c := client.Change{Kind: kind, Key: []byte(key), Version: client.Version{Timestamp: uint64(n.last)}, Timestamp: uint64(n.last), Time: time.Now()}
	if ttl > 0 {
		c.ExpiresAt = c.Time.Add(ttl)
	}
	n.records[key] = c
	return c
}

func (n *namespace) setDown(down bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.down = down
}

// told fails unless these events are told within some time.
func (n *namespace) told(t *testing.T, within time.Duration, want ...string) {
	t.Helper()
	time.Sleep(within)
	synctest.Wait()
	n.mu.Lock()
	defer n.mu.Unlock()
	if !slices.Equal(n.events, want) {
		t.Errorf("the events are %q, want %q", n.events, want)
	}
	n.events = nil
}

func live(c client.Change) bool {
	return c.Kind == client.Stored && (c.ExpiresAt.IsZero() || time.Now().Before(c.ExpiresAt))
}

func (n *namespace) Watch(ctx context.Context, _ client.Range, _ ...client.CallOption) iter.Seq2[client.Change, error] {
	return func(yield func(client.Change, error) bool) {
		for more := true; more; {
			select {
			case c := <-n.feed:
				more = yield(c, nil)
			case <-ctx.Done():
				more = yield(client.Change{}, ctx.Err())
			}
		}
	}
}

func (n *namespace) Scan(context.Context, client.Range, ...client.CallOption) iter.Seq2[client.Record, error] {
	n.mu.Lock()
	defer n.mu.Unlock()
	records := maps.Clone(n.records)
	return func(yield func(client.Record, error) bool) {
		time.Sleep(n.scanTime)
		for _, c := range records {
			if live(c) && !yield(client.Record{Key: c.Key, Version: c.Version, ExpiresAt: c.ExpiresAt}, nil) {
				return
			}
		}
	}
}

func (n *namespace) Get(_ context.Context, key []byte, _ ...client.CallOption) (client.Value, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	c := n.records[string(key)]
	v := client.Value{ExpiresAt: c.ExpiresAt, Receipt: client.Receipt{Version: c.Version}}
	switch {
	case n.down:
		return client.Value{}, errors.New("too few replicas")
	case !live(c):
		return v, client.ErrNotFound
	}
	return v, nil
}

func TestExpired(t *testing.T) {
	// In each case the key k was stored before the notifier began, and expires after a minute.
	for name, run := range map[string]func(*testing.T, *namespace){
		"once and not early": func(t *testing.T, n *namespace) {
			n.told(t, time.Minute-time.Millisecond)
			n.told(t, 2*checkInterval, "expired k")
		},
		"deleted": func(t *testing.T, n *namespace) {
			n.feed <- n.write(client.Deleted, "k", 0)
			n.told(t, 0, "del k")
		},
		"prolonged while the feed is late": func(t *testing.T, n *namespace) {
			c := n.write(client.Stored, "k", 2*time.Minute)
			n.told(t, time.Minute+time.Second)
			n.feed <- c
			n.told(t, time.Minute, "set k", "expire k", "expired k")
		},
		"kept with the same version while the feed stands": func(t *testing.T, n *namespace) {
			n.mu.Lock()
			defer n.mu.Unlock()
			c := n.records["k"]
			c.ExpiresAt = time.Time{}
			n.records["k"] = c
		},
		"deleted while the feed stands": func(t *testing.T, n *namespace) {
			n.write(client.Deleted, "k", 0)
		},
		"written again before it is read": func(t *testing.T, n *namespace) {
			time.Sleep(time.Minute + time.Millisecond)
			c := n.write(client.Stored, "k", 0)
			n.told(t, time.Second)
			n.feed <- c
			n.told(t, 0, "expired k", "set k")
		},
		"reads fail": func(t *testing.T, n *namespace) {
			n.setDown(true)
			n.told(t, 2*time.Minute)
			n.setDown(false)
			n.told(t, time.Second, "expired k")
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNamespace()
				n.write(client.Stored, "k", time.Minute)
				n.follow(t, 10)
				run(t, n)
				n.told(t, 5*time.Minute)
				if n.follower.mu.Lock(); n.follower.mu.expiries.bytes != 0 {
					t.Error("the key is still remembered")
				}
				n.follower.mu.Unlock()
			})
		})
	}
}

func TestWritesBeforeTheBeginning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNamespace()
		old := n.write(client.Stored, "old", 0)
		time.Sleep(time.Second)
		n.follow(t, 10)
		n.feed <- old
		n.told(t, 0)
		old.Late = true
		n.feed <- old
		n.told(t, 0, "set old")
	})
}

// With room for a tenth of the keys, scans find the others in time.
func TestMoreKeysThanRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, room = 1000, 100
		n := newNamespace()
		var want []string
		for i := range keys {
			key := fmt.Sprintf("%04d", i)
			n.write(client.Stored, key, time.Duration(i+1)*200*time.Millisecond)
			want = append(want, "expired "+key)
		}
		n.follow(t, room)
		for range keys {
			time.Sleep(200 * time.Millisecond)
			if n.follower.mu.Lock(); len(n.follower.mu.expiries.of) > room {
				t.Errorf("%d keys are remembered", len(n.follower.mu.expiries.of))
			}
			n.follower.mu.Unlock()
		}
		n.told(t, time.Second, want...)
	})
}

// A client reads a key after AwaitExpiries, and keeps it until it hears of its end.
func TestAKeyExpiresDuringTheFirstScan(t *testing.T) {
	for _, c := range []struct {
		scanTime time.Duration
		want     string
	}{{firstScanWait / 2, "expired k"}, {5 * time.Second, "missed"}} {
		synctest.Test(t, func(t *testing.T) {
			n := newNamespace()
			n.scanTime = c.scanTime
			k := n.write(client.Stored, "k", 2*time.Second)
			n.follow(t, 10)
			n.follower.AwaitExpiries(t.Context())
			if !live(k) {
				t.Error("the client has waited for a slow scan")
			}
			n.told(t, time.Minute, c.want)
		})
	}
}

func TestMoreKeysExpireAtOnceThanThereIsRoomFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNamespace()
		for i := range 100 {
			n.write(client.Stored, fmt.Sprintf("%04d", i), time.Minute)
		}
		n.follow(t, 10)
		time.Sleep(2 * time.Minute)
		n.mu.Lock()
		defer n.mu.Unlock()
		if !slices.Contains(n.events, "missed") {
			t.Errorf("100 keys have expired, and the events are %q", n.events)
		}
	})
}
