package coordinator

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// mostAtOnce returns how many of 16 batches, each as large as the window, were replicated at once.
func mostAtOnce(t *testing.T, w *bulkWindow, took time.Duration) int {
	var mu sync.Mutex
	var all sync.WaitGroup
	inside, most := 0, 0
	count := func(n int) {
		mu.Lock()
		defer mu.Unlock()
		inside += n
		most = max(most, inside)
	}
	for range 16 {
		all.Go(func() {
			defer w.enter(t.Context(), w.bytes, time.Now().Add(time.Minute))()
			count(1)
			time.Sleep(took)
			count(-1)
		})
	}
	all.Wait()
	time.Sleep(maxWindowWait)
	return most
}

func TestBulkWindow(t *testing.T) {
	for _, tc := range []struct {
		name       string
		read       bool
		base, took time.Duration
		want       int
	}{
		{"nobody reads", false, time.Millisecond, time.Millisecond, 16},
		{"the node is read", true, time.Millisecond, time.Millisecond, 1},
		{"the replicas are far", true, 8 * nearDelay, 8 * nearDelay, 8},
		{"a replica hangs", true, time.Millisecond, 2 * maxWindowWait, 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			var reads atomic.Uint64
			w := newBulkWindow(2, func() uint64 {
				if tc.read {
					reads.Add(1)
				}
				return reads.Load()
			})
			mostAtOnce(t, w, tc.base)
			if got := mostAtOnce(t, w, tc.took); got != tc.want {
				t.Errorf("%s: %d batches at once, want %d", tc.name, got, tc.want)
			}
		})
	}
}

func TestALoadRestsForAsLongAsItHasQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reads := uint64(0)
		w := newBulkWindow(2, func() uint64 { reads++; return reads })
		var waits []time.Duration
		for _, took := range []time.Duration{2 * time.Millisecond, 30 * time.Millisecond, 2 * time.Millisecond} {
			began := time.Now()
			leave := w.enter(t.Context(), w.bytes, began.Add(time.Minute))
			waits = append(waits, time.Since(began))
			time.Sleep(took)
			leave()
		}
		if waits[1] != 0 || waits[2] != 28*time.Millisecond {
			t.Errorf("the batches have waited for %v, want 28ms for the last one only", waits)
		}
	})
}
