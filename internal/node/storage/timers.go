package storage

import (
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// NewTimers says which places have got timers (see partition.IsTimer), so that nobody has to poll the disk for them. The zero value is ready
// to use.
type NewTimers struct {
	mu       sync.Mutex
	earliest map[Place]int64
}

// note is called for a record that has become visible.
func (t *NewTimers) note(w *Write) {
	if w.Decoded.Kind != record.Value || !partition.IsTimer(w.Key) {
		return
	}
	due := partition.TimerMillis(w.Key)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.earliest == nil {
		t.earliest = map[Place]int64{}
	}
	if known, ok := t.earliest[w.Place()]; !ok || due < known {
		t.earliest[w.Place()] = due
	}
}

// Take returns the time of the earliest timer that each place has got by Apply since the last call.
func (t *NewTimers) Take() map[Place]int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	earliest := t.earliest
	t.earliest = nil
	return earliest
}
