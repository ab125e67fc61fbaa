package feed_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/feed"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The tests here have consumers, replicas and loads that could keep a watch from its work.

// reconfigure gives the serving node a feed with another configuration.
// REQUIRES: no watch has begun.
func (c *cluster) reconfigure(change func(*feed.Config)) {
	n := c.nodes[serving]
	cfg := feed.Config{
		Fence: n.fence, Clock: n.clock, Peers: n, Current: n.coordinator.Current, Scan: n.coordinator.Scan, Metrics: prometheus.NewRegistry(),
		Refresh: func(context.Context, uint64, uint64) error { return nil }, Refuse: func() error { return nil },
	}
	change(&cfg)
	n.feed = feed.New(cfg)
}

// keepWriting writes a value of some size four times a second, until the test ends.
func (c *cluster) keepWriting(size int) {
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			case <-time.After(250 * time.Millisecond):
			}
			if _, err := serve(&kvv1.PutRequest{Key: []byte("load"), Value: make([]byte, size)}, c.nodes[serving].coordinator.Put); err != nil {
				c.Error(err)
			}
		}
	}()
	c.Cleanup(func() {
		close(stop)
		<-stopped
	})
}

// The rows that are not closed take more than the shared reader may hold, so it reads closed rows only.
func TestWatchBeginsUnderLoad(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.reconfigure(func(cfg *feed.Config) { cfg.SharedReaderBytes = 10 << 10 })
		c.keepWriting(1 << 10)
		time.Sleep(settle)
		s := c.watch(&kvv1.WatchRequest{Prefix: []byte("k")})
		if s.want(time.Second, ""); s.watermark() == nil {
			t.Error("the watch has not begun")
		}
		c.put("k", "1")
		s.want(settle, "k=1")
	})
}

// The shared reader of a conditional namespace reads some seconds before its position, which here have more rows than it may hold.
func TestWatchBeginsAfterABurst(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		for i := range 40 {
			c.put(fmt.Sprint("burst", i), strings.Repeat("x", 200<<10))
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(6 * time.Second)
		s := c.watch(&kvv1.WatchRequest{Prefix: []byte("k")})
		if s.want(time.Second, ""); s.watermark() == nil {
			t.Error("the watch has not begun")
		}
		c.put("k", "1")
		s.want(settle, "k=1")
	})
}

func TestConsumersThatDoNotReadLetOthersCatchUp(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		time.Sleep(30 * time.Second)
		never := make(chan struct{})
		defer close(never)
		for range 20 {
			c.watch(c.all(), func(*kvv1.WatchResponse) { <-never })
		}
		c.watch(c.all()).want(settle, "k=1")
	})
}

// The shared reader holds the rows that are not closed, but not their changes as well. So watches that resume have to read for themselves.
func TestReadersTakeTurns(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.reconfigure(func(cfg *feed.Config) { cfg.SharedReaderBytes = 36 << 10 })
		c.keepWriting(1 << 10)
		first := c.watch(&kvv1.WatchRequest{Prefix: []byte("k")})
		time.Sleep(2 * settle)
		var all []*stream
		for range 20 {
			all = append(all, c.watch(&kvv1.WatchRequest{Prefix: []byte("k"), Token: first.watermark().GetToken()}))
		}
		c.put("k", "1")
		time.Sleep(2 * settle)
		for _, s := range all {
			s.want(0, "k=1")
		}
	})
}

// Of four times as many watches as readers, none gets a second turn before all have had their first.
func TestReadersAreGivenInOrder(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.reconfigure(func(cfg *feed.Config) { cfg.SharedReaderBytes = 36 << 10 })
		c.keepWriting(1 << 10)
		c.put("k", "1")
		time.Sleep(2 * settle)
		var all []*stream
		for range 64 {
			all = append(all, c.watch(&kvv1.WatchRequest{Prefix: []byte("k"), FromMs: uint64(c.began.UnixMilli())}))
		}
		time.Sleep(2 * settle)
		for _, s := range all {
			s.want(0, "k=1")
		}
	})
}

// inOneLog writes some keys of which the feed finds rows in node 2 only, and returns what a watch delivers of them.
func (c *cluster) inOneLog(keys int) string {
	var want []string
	c.cut(3)
	for i := range keys {
		c.put(fmt.Sprint(i), "v")
		want = append(want, fmt.Sprint(i, "=v"))
	}
	c.cut(1)
	time.Sleep(30 * time.Second)
	return strings.Join(want, " ")
}

func TestNoSilenceWhileKeysAreLookedUp(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.reconfigure(func(cfg *feed.Config) {
			current := cfg.Current
			cfg.Current = func(ctx context.Context, ns *topology.Namespace, key []byte, fallback kvv1.Fallback) (record.Record, error) {
				time.Sleep(2 * time.Second)
				return current(ctx, ns, key, fallback)
			}
		})
		want, last := c.inOneLog(100), time.Now()
		c.watch(c.all(), func(*kvv1.WatchResponse) {
			if silence := time.Since(last); silence > 2*time.Second {
				t.Errorf("the stream was silent for %s", silence)
			}
			last = time.Now()
		}).want(2*settle, want)
	})
}

// hangingPeers has a node that counts as alive, and answers no call.
type hangingPeers struct {
	*node
	hangs uint64
}

func (p hangingPeers) Alive(uint64) bool { return true }

func (p hangingPeers) Go(id uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
	if id != p.hangs {
		return p.node.Go(id, call, deadline, done)
	}
	time.AfterFunc(time.Until(deadline), func() { done(nil, context.DeadlineExceeded) })
	return nil
}

func TestLookupsDoNotWaitForANodeThatHangs(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		c.reconfigure(func(cfg *feed.Config) { cfg.Peers = hangingPeers{c.nodes[serving], 1} })
		want := c.inOneLog(50)
		c.watch(c.all()).want(4*time.Second, want)
	})
}

func TestNoStallIsReportedWhileAWatchCatchesUp(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		for range 3 {
			c.put("k", strings.Repeat("v", 600<<10)) // a page
		}
		time.Sleep(30 * time.Second)
		c.cut(3)
		c.watch(c.all(), func(r *kvv1.WatchResponse) {
			if why := r.GetWatermark().GetStalled(); why != "" {
				t.Errorf("two of three logs can be read, and the watermark says: %s", why)
			}
		})
	})
}

func TestListsWithBoundsLongerThanAKey(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		longest := strings.Repeat("m", topology.MaxKeyBytes)
		c.put("a", "1", "b", "1", longest, "1", "z", "1")
		time.Sleep(settle)
		after := []byte(longest + "\x00")
		c.watch(&kvv1.WatchRequest{FromStart: true, End: after}).want(0, "[ a=1 b=1 "+longest+"=1 ]")
		c.watch(&kvv1.WatchRequest{FromStart: true, Start: []byte(longest), End: after}).want(0, "[ "+longest+"=1 ]")
		c.watch(&kvv1.WatchRequest{FromStart: true, Start: after}).want(0, "[ z=1 ]")
	})
}

func TestListWhileNIsLowered(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		time.Sleep(settle)
		s := c.watch(&kvv1.WatchRequest{FromStart: true}, func(r *kvv1.WatchResponse) {
			if r.GetListing() {
				time.Sleep(time.Second)
			}
		})
		for ns := *c.state.Topology.Namespace("default"); ns.N > 1 || ns.AlsoN != 0; {
			ns = ns.StepN(1)
			c.change(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
		}
		s.want(settle, "[ k=1 ]")
	})
}

// A client that has the end of a list, and no token yet, would continue from where it was before the list.
func TestListEndsWithItsWatermark(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.watch(&kvv1.WatchRequest{FromStart: true}, func(r *kvv1.WatchResponse) {
			if r.GetListed() && r.GetWatermark() == nil {
				t.Error("the end of the list has no watermark")
			}
		}).want(0, "[ ]")
	})
}

func TestOneKeyIsInOneShare(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		time.Sleep(30 * time.Second)
		own := c.state.Topology.VnodeOf(nil, []byte("k")) % 2
		for share, want := range map[uint32]string{own: "k=1", 1 - own: ""} {
			r := c.all()
			r.Start, r.End, r.Share, r.Shares = []byte("k"), []byte("k\x00"), share, 2
			c.watch(r).want(time.Second, want)
		}
	})
}

// Consumers remember a deletion until a watermark has passed it, and skip older versions of its key until then.
func TestWatermarkBetweenADeletionAndARestore(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		old := value("restored", time.Second)
		c.put("k", "")
		deleted := time.Now()
		time.Sleep(30 * time.Second)
		for id := range uint64(3) {
			c.must(c.nodes[id+1].store.Wipe([]storage.Place{{Namespace: 1, Vnode: c.state.Topology.VnodeOf(nil, []byte("k"))}}))
			c.must(c.send(id+1, hint, "k", old))
		}
		time.Sleep(settle)
		var mark uint64
		c.watch(c.all(), func(r *kvv1.WatchResponse) {
			if slices.ContainsFunc(r.GetChanges(), (*kvv1.Change).GetLate) && int64(mark) < deleted.UnixMilli() {
				t.Error("the older record comes before a watermark has passed the deletion")
			}
			mark = max(mark, r.GetWatermark().GetTimeMs())
		}).want(time.Second, "k=deleted k=restored(late)")
	})
}
