package usage

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAThrottleMovesAtItsPresentRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var throttle Throttle
		throttle.Set(100, time.Minute)
		throttle.Join(1000, Forever)
		second, _ := throttle.Join(1000, Forever)
		want := func(turn Turn, left time.Duration, when string) {
			t.Helper()
			if got := throttle.Left(turn); got != left {
				t.Errorf("%s, the wait is %s, want %s", when, got, left)
			}
		}
		want(second, 10*time.Second, "behind a large write")
		if _, ok := throttle.Join(1000, time.Second); ok {
			t.Error("a write has joined the line against its patience")
		}
		small, _ := throttle.Join(1, time.Second)
		want(small, 0, "for a small write")
		time.Sleep(2 * time.Second)
		throttle.Set(800, 500*time.Millisecond)
		want(second, time.Second, "at a higher rate")
		time.Sleep(600 * time.Millisecond)
		want(second, 0, "after the lease")
	})
}
