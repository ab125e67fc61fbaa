package coordinator_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func (n *node) setTTL(key string, ttl time.Duration) (*kvv1.Receipt, error) {
	ms := uint64(ttl.Milliseconds())
	if ttl < 0 {
		ms = record.NeverExpires
	}
	r, err := n.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte(key), TtlMs: ms, Token: n.c.token})
	return r.GetReceipt(), err
}

// never is a time to live for setTTL.
const never = -1

func (n *node) mustSetTTL(key string, ttl time.Duration) *kvv1.Receipt {
	n.c.t.Helper()
	r, err := n.setTTL(key, ttl)
	if err != nil {
		n.c.t.Fatalf("set the TTL of %s: %v", key, err)
	}
	return r
}

// wantExpiry reads a key from a node and fails unless its value expires after ttl, counted from a time.
func (n *node) wantExpiry(key, value string, from time.Time, ttl time.Duration) {
	n.c.t.Helper()
	r, err := n.get(key, nil)
	if err != nil {
		n.c.t.Fatal(err)
	}
	want := uint64(0)
	if ttl >= 0 {
		want = uint64(from.Add(ttl).UnixMilli())
	}
	if string(r.GetValue()) != value || r.GetExpiresAtMs() != want {
		n.c.t.Fatalf("node %d: %s = %q expiring at %d, want %q at %d", n.id, key, r.GetValue(), r.GetExpiresAtMs(), value, want)
	}
}

func TestSetTTL(t *testing.T) {
	run(t, 3, func(s *topology.NamespaceSettings) { s.TTL = ptr(time.Minute) }, func(t *testing.T, c *cluster) {
		put := c.nodes[0].mustPut("k", "v", "")
		last := put.GetVersion()
		for i, ttl := range []time.Duration{30 * time.Minute, time.Hour, 10 * time.Second, never, time.Hour, 2 * time.Minute, never, 0, 5 * time.Second} {
			time.Sleep(time.Second)
			now := time.Now()
			r := c.nodes[i%3].mustSetTTL("k", ttl)
			v := r.GetVersion()
			if v.GetTimestamp() != last.GetTimestamp() || v.GetIncarnation() != 1 || v.GetChangedMs() <= last.GetChangedMs() || r.GetStrength() != kvv1.Strength_STRENGTH_STRONG {
				t.Errorf("TTL %s: receipt %v after version %v", ttl, r, last)
			}
			last = v
			if ttl == 0 {
				ttl = time.Minute // the namespace's
			}
			c.nodes[(i+1)%3].wantExpiry("k", "v", now, ttl)
			got, err := c.nodes[(i+2)%3].get("k", func(r *kvv1.GetRequest) { r.ReadQuorum, r.MinVersion = "one", last })
			if err != nil || got.GetReceipt().GetVersion().GetChangedMs() != last.GetChangedMs() {
				t.Errorf("a read of at least version %v gives %v, %v", last, got.GetReceipt().GetVersion(), err)
			}
		}
		time.Sleep(6 * time.Second)
		c.nodes[1].wantValue("k", "")
		c.nodes[1].mustPut("k", "again", "")
		c.nodes[2].wantValue("k", "again")
	})
}

// Changes within a millisecond follow each other, too.
func TestSetTTLAgainAtOnce(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "v", "")
		now := time.Now()
		for i, ttl := range []time.Duration{time.Hour, time.Minute, 2 * time.Minute, time.Minute, time.Minute, never, time.Second} {
			c.nodes[i%3].mustSetTTL("k", ttl)
			r, err := c.nodes[(i+1)%3].get("k", nil)
			if err != nil {
				t.Fatal(err)
			}
			// Each that has the value expire earlier is a millisecond later than the one before.
			if late := int64(r.GetExpiresAtMs()) - now.Add(ttl).UnixMilli(); ttl != never && (late < 0 || late > int64(i)) || ttl == never && r.GetExpiresAtMs() != 0 {
				t.Errorf("change %d, to a TTL of %s: expires at %d", i, ttl, r.GetExpiresAtMs())
			}
		}
		if time.Since(now) > 0 {
			t.Error("the changes took time")
		}
	})
}

func TestSetTTLOfNothing(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("deleted", "v", "")
		if _, err := n.coord.Delete(context.Background(), &kvv1.DeleteRequest{Key: []byte("deleted"), Token: c.token}); err != nil {
			t.Fatal(err)
		}
		n.mustPut("expired", "v", "all")
		n.mustSetTTL("expired", time.Second)
		time.Sleep(time.Second)
		for _, key := range []string{"absent", "deleted", "expired"} {
			_, err := n.setTTL(key, never)
			if e := wantError(t, err, codes.NotFound, kverror.ReasonKeyNotFound); e.NothingDone() {
				t.Errorf("%s: the error says that another attempt may succeed", key)
			}
			for _, o := range c.nodes {
				o.wantValue(key, "")
			}
		}
	})
}

// A value that expires while the change is on its way to the replicas stays gone.
func TestSetTTLArrivesTooLate(t *testing.T) {
	run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		c.place(2, 3, 4)
		c.publish()
		c.nodes[1].mustPut("k", "v", "all")
		c.nodes[1].mustSetTTL("k", 150*time.Millisecond)
		c.set(slowly, 2, 3, 4) // the read ends after 100 ms
		_, err := c.nodes[0].setTTL("k", time.Hour)
		wantError(t, err, codes.NotFound, kverror.ReasonKeyNotFound)
		c.set(open, 2, 3, 4)
		c.nodes[1].wantValue("k", "")
	})
}

// Another client puts a value, and node 1 reads the key before that arrives. If the change had a new version,
// it would replace the value, although the put is acknowledged.
func TestSetTTLNeverReplacesAValue(t *testing.T) {
	for name, deletes := range map[string]bool{"put": false, "delete": true} {
		t.Run(name, func(t *testing.T) {
			run(t, 3, nil, func(t *testing.T, c *cluster) {
				c.nodes[0].mustPut("k", "old", "all")
				time.Sleep(time.Second)
				c.mu.Lock()
				c.ways[[2]uint64{1, 3}] = down
				c.ways[[2]uint64{3, 1}], c.ways[[2]uint64{3, 2}] = slowly, slowly
				c.mu.Unlock()
				written := make(chan error)
				go func() {
					var err error
					if deletes {
						_, err = c.nodes[2].coord.Delete(context.Background(), &kvv1.DeleteRequest{Key: []byte("k")})
					} else {
						_, err = c.nodes[2].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("new")})
					}
					written <- err
				}()
				time.Sleep(50 * time.Millisecond)
				asked := time.Now()
				c.nodes[0].mustSetTTL("k", time.Minute)
				if err := <-written; err != nil {
					t.Fatal(err)
				}
				if v := c.nodes[2].own("k").Version; v.Time.Millis() >= asked.UnixMilli() {
					t.Fatalf("the write has version %s, and so no version of the change could be greater", v)
				}
				c.set(open, 1, 2, 3)
				for _, n := range c.nodes {
					if deletes {
						n.wantValue("k", "")
					} else {
						n.wantExpiry("k", "new", time.Time{}, never)
					}
				}
			})
		})
	}
}

// A change whose outcome is unknown reached one replica. A later one, which does not find it, wins
// everywhere, although the value expires earlier by it.
func TestLaterChangeWins(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "v", "all")
		time.Sleep(time.Second)
		c.set(slowly, 1, 2, 3)
		ctx, cancel := context.WithTimeout(context.Background(), 150*time.Millisecond)
		defer cancel()
		time.AfterFunc(99*time.Millisecond, func() { c.set(hanging, 2, 3) })
		_, err := c.nodes[0].coord.SetTTL(ctx, &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: record.NeverExpires})
		wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		if v := c.nodes[0].own("k").Version; v.Changed == 0 {
			t.Fatalf("the first change did not reach its own node: version %s", v)
		}
		c.set(open, 2, 3)
		c.set(down, 1)
		now := time.Now()
		c.nodes[1].mustSetTTL("k", time.Minute)
		c.set(open, 1)
		for _, n := range c.nodes {
			r, err := n.get("k", func(r *kvv1.GetRequest) { r.ReadQuorum = "all" })
			if err != nil || r.GetExpiresAtMs() != uint64(now.Add(time.Minute).UnixMilli()) {
				t.Errorf("node %d: expiring at %d, %v; want %d", n.id, r.GetExpiresAtMs(), err, now.Add(time.Minute).UnixMilli())
			}
		}
	})
}

// A request that a node resumes after a pause must not change what its client has written at another node
// meanwhile.
func TestLateSetTTLIsRefused(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "old", "all")
		time.Sleep(time.Second)
		c.set(slowly, 1, 2, 3) // it reads after 100 ms
		time.AfterFunc(50*time.Millisecond, func() {
			c.set(open, 1, 2, 3)
			c.nodes[1].mustPut("k", "new", "all")
		})
		limits := coordinator.Limits{StartBy: time.Now().Add(10 * time.Millisecond)}
		_, err := wait(t.Context(), limits, &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 1000, ReadQuorum: "all"}, c.nodes[0].coord.Coordinator.SetTTL)
		if e := wantError(t, err, codes.Unavailable, kverror.ReasonTooLate); !e.NothingDone() {
			t.Errorf("error %+v", e)
		}
		c.nodes[2].wantExpiry("k", "new", time.Time{}, never)
	})
}

// A change gets a new time if a replica has promised to accept nothing as old.
func TestRefusedChangesAreReplaced(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "v", "all")
		time.Sleep(time.Second)
		promise := c.promise(100*time.Millisecond, 2, 3)
		r := c.nodes[0].mustSetTTL("k", time.Minute)
		if changed := int64(r.GetVersion().GetChangedMs()); changed < promise.Millis() {
			t.Errorf("changed at %d under promise %s", changed, promise)
		}
	})
}

// The replica that accepted the refused change serves it until the new one arrives. So a read that overlaps a change may find an
// earlier time than the receipt has, with the expiry that follows from that time.
func TestReadsMeetTheRefusedChange(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "v", "all")
		time.Sleep(time.Second)
		c.promise(200*time.Millisecond, 3)
		c.set(slowly, 3)
		began, met := time.Now(), make(chan *kvv1.GetResponse, 1)
		time.AfterFunc(50*time.Millisecond, func() { // the refusal is on its way
			r, _ := c.nodes[1].get("k", nil)
			met <- r
		})
		r, err := c.nodes[0].coord.SetTTL(t.Context(), &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 60_000, WriteQuorum: "all"})
		if err != nil {
			t.Fatal(err)
		}
		got := <-met
		first, last := got.GetReceipt().GetVersion().GetChangedMs(), r.GetReceipt().GetVersion().GetChangedMs()
		if first < uint64(began.UnixMilli()) || first >= last || got.GetExpiresAtMs() != first+60_000 {
			t.Errorf("the change began at %d and has the time %d; the read finds %v", began.UnixMilli(), last, got)
		}
		c.nodes[1].wantExpiry("k", "v", time.UnixMilli(int64(last)), time.Minute)
	})
}

func TestTracedSetTTL(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "v", "all")
		r, err := c.nodes[0].coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 1000, Trace: true})
		if err != nil {
			t.Fatal(err)
		}
		tr, err := c.nodes[0].coord.Trace(context.Background(), &kvv1.TraceRequest{TraceId: r.GetReceipt().GetTraceId(), WaitMs: 1000})
		if err != nil || !tr.GetComplete() || tr.GetEvents()[0].GetKind() != kvv1.TraceEvent_KIND_RECEIVED || tr.GetEvents()[1].GetKind() != kvv1.TraceEvent_KIND_REPLIED {
			t.Errorf("timeline %v, %v", tr, err)
		}
	})
}

// A request can name the moment of the expiry.
func TestMomentOfExpiry(t *testing.T) {
	for _, settings := range []func(*topology.NamespaceSettings){nil, conditional} {
		run(t, 3, settings, func(t *testing.T, c *cluster) {
			n, began := c.nodes[0], time.Now()
			put := func(at time.Time) {
				t.Helper()
				_, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v"), TtlMs: 5000, ExpiresAtMs: uint64(at.UnixMilli())})
				if err != nil {
					t.Fatal(err)
				}
			}
			time.Sleep(time.Second)
			put(began.Add(time.Hour))
			n.wantExpiry("k", "v", began, time.Hour)
			time.Sleep(time.Second)
			if _, err := n.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 5000, ExpiresAtMs: uint64(began.Add(time.Minute).UnixMilli())}); err != nil {
				t.Fatal(err)
			}
			n.wantExpiry("k", "v", began, time.Minute)
			put(began) // has passed
			time.Sleep(time.Second)
			n.wantValue("k", "")
		})
	}
}
