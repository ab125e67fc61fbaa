package coordinator_test

import (
	"bytes"
	"context"
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Each request gets its own outcome, also if the time of another one is over in the middle of their round.
func TestJoinedRequestWhoseTimeIsOver(t *testing.T) {
	t.Run("a replica hangs", func(t *testing.T) { joinedRequests(t, hanging, 2) })
	t.Run("a replica is down", func(t *testing.T) { joinedRequests(t, down, 3) })
}

// joinedRequests batches requests of which one has little time, and makes a replica fail before their round.
func joinedRequests(t *testing.T, fails way, id uint64) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.set(slowly, 2, 3)
		var wg sync.WaitGroup
		add := func(key string, by int64, timeout time.Duration) (int64, error) {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			defer cancel()
			r, err := c.nodes[0].coord.Increment(ctx, &kvv1.IncrementRequest{Key: []byte(key), By: by})
			return r.GetValue(), err
		}
		for timeout := 100 * time.Millisecond; timeout < 600*time.Millisecond; timeout += 2 * time.Millisecond {
			key := fmt.Sprint("n", timeout)
			wg.Go(func() { _, _ = add(key, 1, time.Minute) }) // the others wait for its round
			wg.Go(func() {
				time.Sleep(time.Millisecond)
				_, _ = add(key, 10, timeout)
			})
			wg.Go(func() {
				time.Sleep(2 * time.Millisecond)
				if n, err := add(key, 100, time.Minute); err != nil || n != 101 && n != 111 {
					t.Errorf("timeout of the other request %s: %d, %v, want 101 or 111", timeout, n, err)
				}
			})
		}
		time.Sleep(150 * time.Millisecond)
		c.set(fails, id)
		wg.Wait()
	})
}

// A write that wants more replicas than there are must not make others fail that wait for the same key.
func TestJoinedRequestsWithOtherQuorums(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		c.set(slowly, 2)
		c.set(down, 3)
		put := func(w string) error {
			_, err := c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v"), WriteQuorum: w})
			return err
		}
		var wg sync.WaitGroup
		for i := range 9 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * time.Millisecond)
				if i%3 != 1 {
					if err := put(""); err != nil {
						t.Errorf("put %d: %v", i, err)
					}
					return
				}
				err := put("all")
				if e := kverror.AsError(err); err == nil || e.Reason != kverror.ReasonNotEnoughReplicas {
					t.Errorf("put %d to all replicas: %v", i, err)
				}
			})
		}
		wg.Wait()
	})
}

// A node repeats a round whose outcome it has not learned, so even the first attempt of a client can get a refusal that
// the ledger recalls. Its record is a later one, which may meet the condition. The error has to say so.
func TestRefusalOfAnEarlierRound(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		refused := func() *kverror.Error {
			_, err := c.nodes[0].putIf("k", "new", ifAbsent)
			return wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		}
		c.nodes[0].mustPut("k", "old", "all")
		if e := refused(); !e.Present.GetFound() || e.Details["repeated"] != "" {
			t.Errorf("in one round: record %v, details %v, want the value and no mark", e.Present, e.Details)
		}

		undecided := *c.nodes[0].own("k") // so the next round has to write
		undecided.Version.Time += 1 << 16
		c.nodes[0].plant("k", undecided)
		c.set(down, 3)
		c.set(unsure, 2)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() {
			for range 3000 {
				time.Sleep(time.Millisecond)
				if bytes.Equal(c.nodes[1].own("k").Ledger.Requests, undecided.Ledger.Requests) {
					continue // the refusal is not noted yet
				}
				c.set(open, 2)
				if _, err := c.nodes[1].coord.Delete(context.Background(), &kvv1.DeleteRequest{Key: []byte("k")}); err != nil {
					t.Error(err)
				}
				return
			}
		})
		if e := refused(); e.Present.GetFound() || e.Details["repeated"] != "true" {
			t.Errorf("%q has the record %v and the details %v, want no value and the mark", e.Message, e.Present, e.Details)
		}
	})
}

// If a node has the only replica, it can refuse a request before the call that brought it returns. However many follow each
// other, they must not pile up on the stack.
func TestRefusalsThatFollowEachOther(t *testing.T) {
	run(t, 1, conditional, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "")
		n.wantValue("k", "v")
		const requests = 1000
		deepest, ended := 0, make(chan struct{})
		var put func(left int)
		put = func(left int) {
			r := &kvv1.PutRequest{Key: []byte("k"), Condition: ifAbsent}
			n.coord.Coordinator.Put(context.Background(), coordinator.Limits{}, r, func(_ *kvv1.PutResponse, err error) {
				if e := kverror.AsError(err); err == nil || e.Reason != kverror.ReasonConditionFailed {
					t.Error(err)
				}
				deepest = max(deepest, runtime.Callers(0, make([]uintptr, requests)))
				if left == 0 {
					close(ended)
					return
				}
				put(left - 1)
			})
		}
		put(requests)
		<-ended
		if deepest > requests/2 {
			t.Errorf("%d calls are on the stack", deepest)
		}
	})
}
