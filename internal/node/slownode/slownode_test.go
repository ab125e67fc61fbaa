package slownode

import (
	"maps"
	"testing"
	"time"
)

func TestWhichEndOfASlowLinkIsAtFault(t *testing.T) {
	const quick, slow = time.Millisecond, 100 * time.Millisecond
	isNear := func(node uint64) bool { return node <= 3 }
	for name, test := range map[string]struct {
		roundTrips   map[uint64]time.Duration
		busy, isSlow bool
	}{
		"all links are slow":       {map[uint64]time.Duration{2: slow, 3: slow}, false, true},
		"one peer is slow":         {map[uint64]time.Duration{2: slow, 3: quick}, false, false},
		"the only link is slow":    {map[uint64]time.Duration{2: slow}, false, false},
		"other regions are far":    {map[uint64]time.Duration{2: quick, 4: slow, 5: slow}, false, false},
		"the node has no CPU left": {map[uint64]time.Duration{2: slow, 3: slow}, true, false},
	} {
		m := New(Config{IsNear: isNear, RoundTrips: maps.All(test.roundTrips), Busy: func(time.Time) bool { return test.busy }})
		m.sampleNetwork()
		m.sampleNetwork()
		if got := m.sampleNetwork(); (got.Level > 0) != test.isSlow {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
