package budget

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

const mib = 1 << 20

// hoard lets new accounts take all that they can get without waiting.
func hoard(b *Budget, accounts, step int) {
	for range accounts {
		for a, taken := b.Open(), 0; taken < 64*mib && a.Try(step); taken += step {
		}
	}
}

func TestHoardersLeaveRoomForOthers(t *testing.T) {
	b := New(64 * mib)
	hoard(b, 5, 64<<10)
	if !b.Open().Try(mib) {
		t.Errorf("five clients leave no room for a request of 1 MiB: %+v", b.Use())
	}
	b.Open().Force(64 * mib)
	if !b.Open().Try(SmallBytes) {
		t.Error("an overdrawn budget refuses a small request")
	}
	if b.Open().Try(SmallBytes+1) || b.Open().TrySpare(1) {
		t.Error("an overdrawn budget grants more than a small request")
	}
}

func TestThePoolShrinksWhileTheHeapIsNearlyFull(t *testing.T) {
	unused := int64(0)
	b := NewWithinHeap(64*mib, func() int64 { return unused })
	for _, c := range []struct {
		unused    int64
		mostBytes int
	}{{1000 * mib, 32 * mib}, {64 * mib, 16 * mib}, {0, 4 * mib}, {-50 * mib, 4 * mib}} {
		unused = c.unused
		a := b.Open()
		if a.TrySpare(c.mostBytes+1) || !a.TrySpare(c.mostBytes) {
			t.Fatalf("with %d MiB unused, the most that one client gets of the pool is not %d MiB", c.unused/mib, c.mostBytes/mib)
		}
		a.Release(c.mostBytes)
	}
	if !b.Open().Try(100 * mib) {
		t.Error("the lane is closed")
	}
}

func TestAWaitEndsWithARetryableError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(mib)
		hoard(b, 2, mib/4)
		held := b.Use().HeldBytes
		memory := b.Open().Reserve()
		e := kverror.AsError(memory.Resize(t.Context(), mib))
		if e == nil || e.Reason != kverror.ReasonOverloaded || e.RetryAfter == 0 || !e.NothingDone() {
			t.Errorf("the error is %+v", e)
		}
		if use := b.Use(); use.HeldBytes != held || use.Waiting != 0 || use.Refused != 1 || memory.Bytes() != 0 {
			t.Errorf("afterwards: %+v, and %d bytes reserved", use, memory.Bytes())
		}
	})
}

// Clients that all grow in steps, as transactions do, must not wait for each other for ever. Together they stay within the pool and one
// request.
func TestGrowingRequestsAllEnd(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			const pool, largest, clients = 16 * mib, 24 * mib, 100
			b := New(pool)
			var all sync.WaitGroup
			for client := range uint64(clients) {
				all.Go(func() {
					rng, a := rand.New(rand.NewPCG(seed, client)), b.Open()
					for range 3 {
						size, step, held := largest>>rng.IntN(10), 1+rng.IntN(mib), 0
						for held < size {
							more := min(step, size-held)
							if err := a.Take(context.Background(), more, 0); err != nil {
								t.Error(err)
							}
							held += more
							if use := b.Use(); use.HeldBytes > pool+largest+clients*SmallBytes {
								t.Errorf("seed %d: %+v", seed, use)
							}
							time.Sleep(time.Duration(rng.IntN(1000)))
						}
						a.Release(held)
					}
				})
			}
			all.Wait()
			if use := b.Use(); use.HeldBytes != 0 || use.Waiting != 0 || b.mu.lane != nil {
				t.Errorf("seed %d: at the end: %+v", seed, use)
			}
		})
	}
}

func TestSmallRequestsPassLargeOnesWhichKeepTheirTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(4 * mib)
		inLane, inPool := b.Open(), b.Open()
		inLane.Try(8 * mib)
		inPool.Force(4 * mib)
		served := make(chan string, 3)
		for _, w := range []struct {
			name  string
			bytes int
		}{{"largest", 16 * mib}, {"large", 8 * mib}, {"small", mib}} {
			go func() {
				if b.Open().Take(t.Context(), w.bytes, 0) == nil {
					served <- w.name
				}
			}()
			synctest.Wait()
		}
		inPool.Release(4 * mib)
		first := <-served
		inLane.Split(8 * mib).Release(8 * mib)
		if second := <-served; first != "small" || second != "largest" || b.Use().Waiting != 1 {
			t.Errorf("served %s and %s, and then: %+v", first, second, b.Use())
		}
	})
}
