package latency

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSamples(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		want := func(what string, d time.Duration) {
			t.Helper()
			if got := m.Sample(); got != d {
				t.Errorf("%s: %s, want %s", what, got, d)
			}
		}
		want("nothing has run", 0)
		first, second := m.Begin(), m.Begin()
		time.Sleep(time.Second)
		m.End(first)
		time.Sleep(2 * time.Second)
		m.End(second)
		want("the mean", 2*time.Second)
		want("the last one", 3*time.Second)
		m.Begin()
		time.Sleep(time.Minute)
		want("one that hangs", time.Minute)
	})
}
