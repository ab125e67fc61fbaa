package feed_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func bothKinds(t *testing.T, test func(c *cluster)) {
	t.Run("ordinary", func(t *testing.T) { run(t, ordinary, test) })
	t.Run("conditional", func(t *testing.T) { run(t, conditional, test) })
}

func TestAsItHappensAndInOrder(t *testing.T) {
	bothKinds(t, func(c *cluster) {
		c.put("user/0", "before")
		time.Sleep(time.Millisecond)
		prompt, ordered := c.watch(&kvv1.WatchRequest{Prefix: []byte("user/")}), c.watch(&kvv1.WatchRequest{InOrder: true, KeysOnly: true})
		one := c.watch(&kvv1.WatchRequest{Start: []byte("user/2"), End: []byte("user/2\x00")})
		c.put("user/1", "a", "other", "b", "user/2", "c", "user/1", "")
		prompt.want(0, "user/1=a user/2=c user/1=deleted")
		one.want(0, "user/2=c")
		ordered.want(changelog.UsualLag-time.Millisecond, "")
		ordered.want(changelog.UsualLag, "user/1=? other=? user/2=? user/1=deleted")
		prompt.want(0, "")
	})
}

// A call for each write would double the messages of a namespace that is only archived or copied.
func TestOrderedWatchesLetRowsGather(t *testing.T) {
	bothKinds(t, func(c *cluster) {
		const writes = 500
		calls := func() int {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.calls
		}
		ordered := c.watch(&kvv1.WatchRequest{InOrder: true})
		ordered.want(settle, "")
		ordered = c.watch(&kvv1.WatchRequest{InOrder: true, Token: ordered.stop()})
		ordered.want(settle, "")
		var want []string
		before := calls()
		for i := range writes {
			c.put(fmt.Sprint(i), "v")
			want = append(want, fmt.Sprint(i, "=v"))
			time.Sleep(2 * time.Millisecond)
		}
		if made := calls() - before; made > writes/5 {
			c.Errorf("%d writes have caused %d calls for logs", writes, made)
		}
		prompt := c.watch(&kvv1.WatchRequest{})
		c.put("k", "1", "k", "2")
		prompt.want(0, "k=1 k=2")
		ordered.want(settle, strings.Join(want, " ")+" k=1 k=2")
	})
}

// A node that is down delays no change, also for a watch that resumes meanwhile.
func TestPromptWhileANodeIsDown(t *testing.T) {
	bothKinds(t, func(c *cluster) {
		c.cut(2)
		s := c.watch(&kvv1.WatchRequest{})
		s.want(2*settle, "")
		s = c.watch(&kvv1.WatchRequest{Token: s.stop()})
		time.Sleep(2 * time.Second)
		c.put("k", "1")
		s.want(0, "k=1")
		s.want(settle, "")
		c.cut()
		s.want(settle, "")
		c.put("k", "2")
		s.want(0, "k=2")
	})
}

func TestUntil(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		c.put("k", "1")
		r := c.all()
		r.UntilMs = uint64(time.Now().UnixMilli())
		time.Sleep(time.Millisecond)
		c.put("k", "2")
		s := c.watch(r)
		s.want(settle, "k=1")
		if s.stop(); s.err != nil || s.watermark().GetTimeMs() != r.UntilMs {
			t.Errorf("the watch has ended with %v at %d, want %d", s.err, s.watermark().GetTimeMs(), r.UntilMs)
		}
		c.watch(&kvv1.WatchRequest{Token: s.stop()}).want(time.Second, "k=2")
	})
}

func TestSharesHaveEachKeyOnce(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		var want, got []string
		for i := range 20 {
			c.put(fmt.Sprint(i), "v")
			want = append(want, fmt.Sprint(i, "=v"))
		}
		for share := range uint32(3) {
			r := c.all()
			r.Share, r.Shares = share, 3
			s := c.watch(r)
			time.Sleep(settle)
			s.stop()
			got = append(got, s.told...)
		}
		if slices.Sort(got); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Errorf("three shares have %v", got)
		}
	})
}

// Writes of one key that wait at a coordinator share a round, and its record has only the last one.
func TestJoinedWritesAreAllTold(t *testing.T) {
	for _, size := range []int{1, 400 << 10} { // a round takes only few large ones
		run(t, conditional, func(c *cluster) {
			var all sync.WaitGroup
			var want []string
			for i := range 10 {
				text := fmt.Sprintf("%-*d", size, i)
				want = append(want, fmt.Sprintf("k=%.20s", text))
				all.Add(1)
				c.nodes[serving].coordinator.Put(context.Background(), coordinator.Limits{}, &kvv1.PutRequest{Key: []byte("k"), Value: []byte(text)}, func(_ *kvv1.PutResponse, err error) {
					defer all.Done()
					if err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
			c.watch(c.all()).want(settle, strings.Join(want, " "))
		})
	}
}

// An acknowledged write is in one of the logs that are read, and was overwritten.
func TestOverwrittenInOneLog(t *testing.T) {
	bothKinds(t, func(c *cluster) {
		c.cut(3)
		c.put("k", "1")
		time.Sleep(20 * time.Second)
		c.put("k", "2")
		c.cut(1)
		c.put("k", "3")
		c.watch(c.all()).want(settle, "k=1 k=2 k=3")
	})
}

func TestSlowConsumerDelaysOnlyItself(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		goOn := make(chan struct{})
		slow := c.watch(&kvv1.WatchRequest{}, func(r *kvv1.WatchResponse) {
			if len(r.GetChanges()) > 0 {
				<-goOn
			}
		})
		quick := c.watch(&kvv1.WatchRequest{})
		for i := range 4 {
			c.put("k", fmt.Sprint(i))
			quick.want(10*time.Second, fmt.Sprint("k=", i))
		}
		close(goOn)
		slow.want(time.Second, "k=0 k=0 k=1 k=2 k=3") // it has left the shared reader, and reads from its watermark on
	})
}

func TestManyWatchesShareTheirCalls(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		calls := func() int {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.calls
		}
		tenSeconds := func() int {
			before := calls()
			time.Sleep(10 * time.Second)
			return calls() - before
		}
		all := []*stream{c.watch(&kvv1.WatchRequest{})}
		one := tenSeconds()
		for range 50 {
			all = append(all, c.watch(&kvv1.WatchRequest{Prefix: []byte("k")}))
		}
		if many := tenSeconds(); many > one+6 {
			t.Errorf("replicas get %d calls for one watch, and %d for 51", one, many)
		}
		c.put("k", "1")
		for _, s := range all {
			s.want(10*time.Millisecond, "k=1")
		}
	})
}

// More is written than the shared reader and the replicas keep in memory.
func TestLargeValues(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s := c.watch(&kvv1.WatchRequest{InOrder: true})
		var want []string
		for i := range 20 {
			c.put(fmt.Sprint(i%7), fmt.Sprintf("%-20d", i)+strings.Repeat("v", 256<<10))
			want = append(want, fmt.Sprintf("%d=%-20d", i%7, i))
		}
		s.want(3*settle, strings.Join(want, " "))
	})
}

func TestFeedTurnedOnAndOff(t *testing.T) {
	off := topology.NamespaceSettings{Feed: new(time.Duration(0))}
	run(t, off, func(c *cluster) {
		c.put("a", "1")
		c.watch(&kvv1.WatchRequest{}).fails(kverror.ReasonFeedOff)
		if logs := c.nodes[1].store.Logs.All(); len(logs) > 0 {
			t.Errorf("without a feed there are logs: %v", logs)
		}
		on := topology.NamespaceSettings{Feed: new(time.Hour), FeedValues: new(false)}
		c.update(on)
		s := c.watch(&kvv1.WatchRequest{})
		c.put("b", "1")
		s.want(0, "b=?")
		s.want(settle, "")
		c.watch(c.all()).want(time.Second, "[ a=1 b=1 ]")
		c.update(off)
		s.fails(kverror.ReasonFeedOff)
		c.put("a", "")
		time.Sleep(settle)
		if logs := c.nodes[1].store.Logs.All(); len(logs) > 0 {
			t.Errorf("logs are left: %v", logs)
		}
		c.update(on)
		c.watch(&kvv1.WatchRequest{Token: s.stop(), NoList: true}).fails(kverror.ReasonTokenTooOld)
		c.watch(&kvv1.WatchRequest{Token: s.stop()}).want(time.Second, "[ b=1 ]")
	})
}

func TestBadRequests(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		token := c.watch(&kvv1.WatchRequest{Prefix: []byte("a")}).stop()
		damaged := slices.Clone(token)
		damaged[12]++
		now := uint64(time.Now().UnixMilli())
		for _, r := range []*kvv1.WatchRequest{
			{Prefix: []byte("a"), Token: damaged}, {Token: []byte("x")}, {Token: token, FromStart: true}, {Share: 2, Shares: 2}, {Share: 1},
			{FromMs: now, UntilMs: now - 1}, {FromMs: 1 << 63}, {Prefix: make([]byte, 5000)},
		} {
			c.watch(r).fails(kverror.ReasonBadRequest)
		}
		c.watch(&kvv1.WatchRequest{Prefix: []byte("b"), Token: token}).fails(kverror.ReasonTokenForeign)
		c.watch(&kvv1.WatchRequest{Namespace: "none"}).fails("NAMESPACE_NOT_FOUND")
	})
}
