package replica

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Reads that began to wait when values were small must not all run once they are large. Other namespaces do not wait with them.
func TestFewLargeReadsRunAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newReadMemory()
		var running atomic.Int64
		proceed := make(chan struct{})
		for range 1000 {
			go func() {
				if permit, err := m.enter(t.Context(), &replicav1.Read{Namespace: 1}); err == nil {
					running.Add(1)
					<-proceed
					running.Add(-1)
					permit.leave()
				}
			}()
		}
		synctest.Wait()
		if n := running.Load(); n != maxReads {
			t.Errorf("%d reads of small values run at once", n)
		}
		m.note(1, 4<<20)
		for range maxReads {
			proceed <- struct{}{}
		}
		synctest.Wait()
		if n := running.Load(); n != 4 {
			t.Errorf("%d reads of 4 MiB run at once", n)
		}
		if _, err := m.enter(t.Context(), &replicav1.Read{Namespace: 2}); err != nil {
			t.Error(err)
		}
		close(proceed)
	})
}
