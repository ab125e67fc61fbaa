package rpc

import (
	"math"
	"time"
)

// Least is the minimum of the durations that were noted in the current window of time and in the one
// before. Older ones are forgotten.
// REQUIRES: used by one goroutine at a time.
type Least struct {
	window            time.Duration
	since             time.Duration // when the current window began
	present, previous time.Duration
}

// NewLeast returns a Least whose first window begins at now. Note must use the same clock.
func NewLeast(now, window time.Duration) Least {
	return Least{window: window, since: now, present: math.MaxInt64, previous: math.MaxInt64}
}

// Note adds a duration that was measured at now, and returns the minimum.
func (l *Least) Note(now, found time.Duration) time.Duration {
	if now-l.since > l.window {
		l.since, l.previous, l.present = now, l.present, found
	}
	l.present = min(l.present, found)
	return min(l.present, l.previous)
}
