package waiting

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestWhoIsWokenWhen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q Queues
		waits := func(w *Waiter, want time.Duration) {
			t.Helper()
			began := time.Now()
			if w.Wait(t.Context()); time.Since(began) != want {
				t.Errorf("it waits for %s of virtual time, want %s", time.Since(began), want)
			}
		}
		reader, first, second := q.Join([]Key{1}, true), q.Join([]Key{1, 2, 1}, false), q.Join([]Key{1}, false)
		q.Wake(1)
		waits(reader, 0)
		waits(first, 0)
		waits(second, idleInterval)
		reader.Leave()
		first.Leave()
		waits(second, 0)
		waits(second, pollInterval)
		if second.Leave(); len(q.of) > 0 {
			t.Error("queues are left")
		}
	})
}
