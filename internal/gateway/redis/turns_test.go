package redis

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestACrowdWaitsForTurnsAndOtherNamespacesDoNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const memoryBytes, most, crowd = 512 << 20, 1024, 5000
		all, ended := newTurns(memoryBytes), make(chan struct{})
		var begun atomic.Int64
		for range crowd {
			go func() {
				var own turn
				all.take(&own, "crowded", 1, nil)
				begun.Add(1)
				<-ended
				all.leave(&own)
			}()
		}
		synctest.Wait()
		if n := begun.Load(); n != most {
			t.Errorf("%d commands run at once, want %d", n, most)
		}
		var small turn
		all.take(&small, "small", 1, nil) // a wait would be a deadlock
		all.leave(&small)
		all.leave(&small) // as after a blocking command
		close(ended)
		synctest.Wait()
		if n, left := begun.Load(), all.unqueued.Load(); n != crowd || left != 0 {
			t.Errorf("%d of %d commands have run, and %d still count", n, crowd, left)
		}
	})
}

func TestAFreeTurnAllocatesNothing(t *testing.T) {
	all, own := newTurns(512<<20), new(turn)
	allocations := testing.AllocsPerRun(100, func() {
		all.take(own, "quiet", 1, nil)
		all.leave(own)
	})
	if allocations > 0 {
		t.Errorf("%v allocations", allocations)
	}
}
