package feed_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func peekFrom(from time.Time) *kvv1.WatchRequest {
	return &kvv1.WatchRequest{FromMs: uint64(from.UnixMilli()), UntilMs: uint64(time.Now().UnixMilli()), Peek: true}
}

func (c *cluster) setDown(ids ...uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.down = ids
}

// Only one of the logs that can be read has the write, so no watch would deliver it before the watermark.
func TestAPeekNamesEachAcknowledgedWrite(t *testing.T) {
	for name, set := range map[string]topology.NamespaceSettings{"ordinary": ordinary, "conditional": conditional} {
		t.Run(name, func(t *testing.T) {
			run(t, set, func(c *cluster) {
				c.put("old", "1")
				time.Sleep(time.Second)
				from := time.Now()
				c.setDown(3)
				c.put("new", "2")
				c.setDown(1)
				s := c.watch(peekFrom(from))
				if s.want(0, "new=?"); !chans.IsClosed(s.ended) || s.err != nil {
					c.Errorf("the peek has not ended well: %v", s.err)
				}
			})
		})
	}
}

func TestAPeekWithoutACoverWaitsForTheWatermark(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		from := time.Now()
		c.setDown(3)
		c.put("new", "2")
		time.Sleep(time.Second)
		c.setDown(1, 2)
		s := c.watch(peekFrom(from))
		if s.want(time.Second, ""); chans.IsClosed(s.ended) {
			c.Fatalf("it has ended: %v", s.err)
		}
		c.setDown()
		s.want(settle, "new=2")
		c.watch(&kvv1.WatchRequest{Peek: true}).fails(kverror.ReasonBadRequest)
	})
}

// The first watermarks are before the beginning of the logs.
func TestAPeekAtAFeedThatHasJustBegun(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		token := c.watch(&kvv1.WatchRequest{}).stop()
		c.put("new", "1")
		s := c.watch(&kvv1.WatchRequest{Token: token, UntilMs: uint64(time.Now().UnixMilli()), Peek: true})
		if s.want(0, "new=?"); !chans.IsClosed(s.ended) || s.err != nil {
			c.Errorf("the peek has not ended well: %v", s.err)
		}
	})
}

func TestAPeekOfManyPages(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		const keys = 1500
		from, named, ends := time.Now(), map[string]bool{}, []bool(nil)
		for i := range keys {
			c.put(fmt.Sprint(i, strings.Repeat("k", 1000)), "v")
			time.Sleep(time.Millisecond)
		}
		<-c.watch(peekFrom(from), func(r *kvv1.WatchResponse) {
			for _, change := range r.GetChanges() {
				named[string(change.GetKey())] = true
			}
			ends = append(ends, r.GetPeeked())
		}).ended
		if last := len(ends) - 1; len(named) != keys || last < 1 || !ends[last] || ends[last-1] {
			c.Errorf("%d of %d keys, and these responses say that they are the last: %v", len(named), keys, ends)
		}
	})
}
