package usage

import (
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Throttle spaces the writes of a namespace whose copier does not keep up. Its rate is a lease, so it ends by itself when the leader of the
// orchestrators stops renewing it. The zero value delays nothing. It is safe for concurrent use.
//
// Writes stand in line, and the line moves at the present rate. So a new rate also holds for the writes that wait, unlike with a Bucket.
// Small writes wait only for each other, and large ones for all writes. Otherwise a few pipelines would fill the line for many seconds,
// and every single put would run out of time behind them.
type Throttle struct {
	// isSet spares the writes of other namespaces the mutex.
	isSet atomic.Bool
	mu    struct {
		sync.Mutex
		rate           float64
		until, movedAt time.Time
		small, all     line
	}
}

// line counts the costs of the writes that have joined it, and up to which of them it has moved.
type line struct{ joined, served float64 }

// Turn is the place of a write in a line. The zero value has come.
type Turn struct {
	line  *line
	place float64
}

// Forever is the patience of a write that waits as long as it has to.
const Forever = time.Duration(math.MaxInt64)

// smallCost is the greatest cost of a small write.
const smallCost = 16

// Set sets the rate a second for a time. A rate of 0 ends the throttle.
func (t *Throttle) Set(rate uint64, lasts time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.move()
	t.mu.rate, t.mu.until = float64(rate), time.Now().Add(lasts)
	t.isSet.Store(rate > 0)
}

// IsSet reports whether writes may have to wait.
func (t *Throttle) IsSet() bool { return t.isSet.Load() }

// move lets the lines advance to the present.
// REQUIRES: t.mu is held.
func (t *Throttle) move() {
	now := time.Now()
	if now.After(t.mu.until) {
		t.mu.rate = 0
		t.isSet.Store(false)
	}
	for _, l := range [...]*line{&t.mu.small, &t.mu.all} {
		if t.mu.rate == 0 {
			l.served = l.joined
		} else {
			l.served = min(l.served+t.mu.rate*now.Sub(t.mu.movedAt).Seconds(), l.joined+t.mu.rate*burst.Seconds())
		}
	}
	t.mu.movedAt = now
}

// Join puts a write in line, unless it would have to wait for longer than its patience.
func (t *Throttle) Join(cost int64, patience time.Duration) (_ Turn, ok bool) {
	if !t.isSet.Load() {
		return Turn{}, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.move()
	turn := Turn{&t.mu.all, t.mu.all.joined}
	if cost <= smallCost {
		turn = Turn{&t.mu.small, t.mu.small.joined}
	}
	if t.left(turn) > patience {
		return Turn{}, false
	}
	t.mu.all.joined += float64(cost)
	if cost <= smallCost {
		t.mu.small.joined += float64(cost)
	}
	return turn, true
}

// Left returns how long a write has to wait at the present rate.
func (t *Throttle) Left(turn Turn) time.Duration {
	if turn.line == nil {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.move()
	return t.left(turn)
}

// REQUIRES: t.mu is held.
func (t *Throttle) left(turn Turn) time.Duration {
	if t.mu.rate == 0 || turn.place <= turn.line.served {
		return 0
	}
	return time.Duration((turn.place - turn.line.served) / t.mu.rate * float64(time.Second))
}
