package storage

import (
	"testing"
	"time"
)

// The log rests for as long as its last sync took, unless few wait for it.
func TestLogPace(t *testing.T) {
	var p groupCommit
	for _, c := range []struct {
		writes int64
		synced time.Duration
		want   time.Duration
	}{
		{0, time.Millisecond, 0},
		{minGroupWrites - 1, time.Millisecond, 0},
		{minGroupWrites, time.Millisecond, time.Millisecond},
		{100, 50 * time.Microsecond, 50 * time.Microsecond},
		{100, time.Second, maxGroupCommitDelay},
		{0, time.Millisecond, 0}, // each is counted once
	} {
		p.writes.Add(c.writes)
		p.synced.Store(int64(c.synced))
		if got := p.delay(); got != c.want {
			t.Errorf("%d writes, a sync of %s: rests %s, want %s", c.writes, c.synced, got, c.want)
		}
	}
}
