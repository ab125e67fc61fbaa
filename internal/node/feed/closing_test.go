package feed_test

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The time is virtual, and the writes meet each phase of the steps by which the logs close.
func TestOrderedChangesArriveWithinASecond(t *testing.T) {
	bothKinds(t, func(c *cluster) {
		fromNow, fromTime := c.watch(&kvv1.WatchRequest{InOrder: true}), c.watch(c.all())
		for range 20 {
			c.put("k", "v")
			fromNow.want(time.Second-70*time.Millisecond, "k=v")
			fromTime.want(0, "k=v")
		}
	})
}

func TestLogsStayOpenWhileWritesAreSlow(t *testing.T) {
	run(t, ordinary, func(c *cluster) {
		s, slow := c.watch(c.all()), 1500*time.Millisecond
		time.Sleep(settle)
		c.wantReason(c.send(1, firstHand, "k", value("refused", slow)), kverror.ReasonBelowPromise)
		for range 20 {
			time.Sleep(slow) // as its coordinator tries again
			c.must(c.send(1, firstHand, "slow", value("1", slow)))
		}
		time.Sleep(3 * settle)
		s.stop()
		s = c.watch(&kvv1.WatchRequest{InOrder: true})
		c.put("k", "quick")
		s.want(time.Second, "k=quick")
	})
}

// A watch that read the locked key would abort the transaction.
func TestAWatchWaitsForASlowTransaction(t *testing.T) {
	run(t, conditional, func(c *cluster) {
		s, x, y := c.watch(c.all()), putOne, putOne
		x.Step, x.Primary, y.Step, y.Secondaries = caspaxos.Lock, []byte("y"), caspaxos.Lock, [][]byte{[]byte("x")}
		c.firstRound("x", x, 1, 2, 3)
		locked := time.Now()
		s.want(4*time.Second, "")
		if s.passed(locked) {
			t.Error("the watermark has passed a lock")
		}
		c.firstRound("y", y, 1, 2, 3)
		time.Sleep(settle)
		if s.stop(); len(s.told) != 2 {
			t.Errorf("told %q, want x and y", s.told)
		}
	})
}
