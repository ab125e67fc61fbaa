package feed_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/feed"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// With W=one, a single node that is away may have acknowledged writes, like a region with local quorums.
var writeOne = topology.NamespaceSettings{Hints: new(false), W: new("one"), Feed: new(2 * time.Minute)}

// standsBefore checks that the watermark has not reached a time, and says that it waits for node 3.
func (s *stream) standsBefore(t time.Time) {
	s.c.Helper()
	if s.passed(t) || !strings.HasSuffix(s.watermark().GetStalled(), "down: n3") {
		s.c.Fatalf("without node 3 the watermark is %v", s.watermark())
	}
}

// A watch begins before or during a cut, and is resumed never, during the cut or after it.
func TestPreviewSkipsNothing(t *testing.T) {
	for _, begins := range []string{"before", "during"} {
		for _, resumes := range []string{"never", "during", "after"} {
			t.Run(begins+","+resumes, func(t *testing.T) {
				run(t, writeOne, func(c *cluster) {
					c.stayOpen()
					if begins == "during" {
						c.cut(3)
					}
					s := c.watch(&kvv1.WatchRequest{})
					c.cut(3)
					c.must(c.send(3, firstHand, "far", value("1", 0)))
					wrote := time.Now()
					s.want(30*time.Second, "")
					c.put("near", "1")
					s.want(0, "near=1")
					s.want(settle, "")
					if resumes == "during" {
						s = c.watch(&kvv1.WatchRequest{Token: s.stop()})
						s.want(settle, "near=1")
					}
					if s.standsBefore(wrote); resumes == "after" {
						s.stop()
					}
					if c.cut(); resumes == "after" {
						s = c.watch(&kvv1.WatchRequest{Token: s.stop()})
					}
					if s.want(3*time.Second, "far=1 near=1"); !s.passed(wrote) || s.watermark().GetStalled() != "" {
						t.Errorf("with all nodes the watermark is %v", s.watermark())
					}
				})
			})
		}
	}
}

func TestIncompleteListIsRepeated(t *testing.T) {
	run(t, writeOne, func(c *cluster) {
		c.stayOpen()
		c.cut(3)
		c.must(c.send(3, firstHand, "far", value("1", 0)))
		c.must(c.send(1, firstHand, "near", value("1", 0)))
		time.Sleep(settle)
		s := c.watch(&kvv1.WatchRequest{Labels: true, FromStart: true})
		s.want(time.Second, "[ near=1 ]")
		s.standsBefore(c.began)
		s.want(settle, "near=1(late)") // the list has repaired it
		c.put("near", "2")
		s.want(settle, "near=2")
		token := s.watermark().GetToken()
		c.cut()
		s.want(3*time.Second, "[ far=1 near=2 ]")
		c.watch(&kvv1.WatchRequest{Token: token}).want(0, "[ far=1 near=2 ]")
		c.watch(&kvv1.WatchRequest{Token: token, NoList: true}).fails(kverror.ReasonTokenTooOld)
	})
}

// The cut outlasts the logs, and has ten times the writes that a reader may hold. One that held too many would stop following.
func TestPreviewOfALongCut(t *testing.T) {
	run(t, writeOne, func(c *cluster) {
		c.stayOpen()
		c.reconfigure(func(cfg *feed.Config) { cfg.SharedReaderBytes = 20 << 10 })
		s := c.watch(&kvv1.WatchRequest{KeysOnly: true})
		c.cut(3)
		c.must(c.send(3, firstHand, "far", value("1", 0)))
		for i := range 50 {
			s.want(4*time.Second, "")
			c.put("near", fmt.Sprintf("%4096d", i))
			s.want(0, "near=?")
		}
		time.Sleep(settle)
		c.cut()
		s.want(3*time.Second, "[ far=? near=? ]")
	})
}

func TestWatchesThatWaitSaySo(t *testing.T) {
	run(t, writeOne, func(c *cluster) {
		c.cut(3)
		c.watch(&kvv1.WatchRequest{Labels: true, FromStart: true, InOrder: true}).fails(kverror.ReasonNotEnoughReplicas)
		c.watch(&kvv1.WatchRequest{Labels: true, FromStart: true, NoList: true}).fails(kverror.ReasonNotEnoughReplicas)
		s, began := c.watch(&kvv1.WatchRequest{InOrder: true}), time.Now()
		c.put("k", "1")
		s.want(time.Second, "")
		s.standsBefore(began)
		s.want(settle, "")
		c.cut()
		s.want(time.Second, "k=1")
		s.stop()
		c.cut(2, 3) // the client had better try another node
		c.watch(&kvv1.WatchRequest{}).fails(kverror.ReasonNotEnoughReplicas)
	})
}

func TestAnIncompleteListReplacesNoCompleteCopy(t *testing.T) {
	run(t, writeOne, func(c *cluster) {
		c.stayOpen()
		s := c.watch(c.all())
		c.put("a", "1")
		s.want(settle, "a=1")
		token := s.stop()
		c.put("b", "1")
		time.Sleep(2 * time.Minute)
		c.cut(3)
		c.watch(&kvv1.WatchRequest{Labels: true, Token: token}).fails(kverror.ReasonNotEnoughReplicas)
		c.watch(&kvv1.WatchRequest{FromStart: true}).fails(kverror.ReasonNotEnoughReplicas) // an older client
	})
}
