package changelog

import (
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

const (
	// A log closes somewhat further than its own clock suggests, since the clock of a reader may be ahead. But a reader whose clock is
	// wrong must not make it refuse all writes.
	shortestLag, longestLag = UsualLag / 2, MaxLag - time.Second
	// delayMemory is how long a slow write keeps a log open for others like it.
	delayMemory = 10 * time.Second
)

// Delays remembers how long the writes of a log have lately taken to arrive (rule 19). The zero value knows of none. It is safe for
// concurrent use.
type Delays struct{ slowest atomic.Pointer[delay] }

type delay struct {
	took    time.Duration
	arrived hlc.Timestamp
}

// Note notes a write that was made at one time, and has arrived at another.
func (d *Delays) Note(made, arrived hlc.Timestamp) {
	took := arrived.Time().Sub(made.Time())
	if 2*took <= shortestLag {
		return
	}
	// A write that is nearly as slow takes the place of the slowest. Otherwise the log would forget it while such writes continue.
	if lag := d.LeastLag(arrived); 3*took >= lag {
		d.slowest.Store(&delay{took, arrived})
	}
}

// LeastLag returns how far the closed timestamp has to trail the present, so that writes like the recent ones are not refused.
func (d *Delays) LeastLag(now hlc.Timestamp) time.Duration {
	slowest := d.slowest.Load()
	if slowest == nil || slowest.arrived < Before(now, delayMemory) {
		return shortestLag
	}
	return min(2*slowest.took, longestLag)
}
