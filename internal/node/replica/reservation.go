package replica

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// A clock reserves timestamps on disk before it needs them (invariant NoReuse). The reservation has to outlast the write of the next one.
// If it did not, each timestamp would wait for a sync, and a Paxos round that takes several would never be in time. So it reaches further
// ahead while the disk is slow. It is not always that long, because a node that restarts has to wait until its reservation has passed.
const (
	// leastReservation is how far ahead timestamps are reserved on a quick disk, and maxReservation on the slowest one.
	leastReservation = 100 * time.Millisecond
	maxReservation   = 15 * time.Second
	// renewAfter is how much of a reservation is used before the next one is written.
	renewAfter = leastReservation / 2
	// writesPerReservation is the length of a reservation in writes: its own, the next one, and one to spare.
	writesPerReservation = 3
	// slowWriteMemory is for how long the slowest write decides the length.
	slowWriteMemory = 10 * time.Second
)

// reservation is the part of a Clock that is on disk.
type reservation struct {
	reserve  func(hlc.Timestamp) error
	reserved atomic.Uint64
	// length is the time.Duration by which the next reservation leads the clock.
	length atomic.Int64
	// due is signalled when the reservation has to be renewed. renewed is closed and replaced when it has been.
	due     chan struct{}
	renewed atomic.Pointer[chan struct{}]
	mu      struct {
		sync.Mutex // held while a reservation is written
		// slowest is how long the slowest recent write has taken, and slowestAt when it ended.
		slowest   time.Duration
		slowestAt time.Time
	}
}

func (r *reservation) init(reserved hlc.Timestamp, reserve func(hlc.Timestamp) error) {
	r.reserve, r.due = reserve, make(chan struct{}, 1)
	r.reserved.Store(uint64(reserved))
	r.length.Store(int64(leastReservation))
	r.renewed.Store(new(make(chan struct{})))
}

// ReservationLeft returns how long a node that starts has to wait until its last reservation has nearly passed. Its clock continues above
// the reservation, and other nodes would refuse such timestamps. A reservation that leads by more than any can was made before the
// clock was set back, and Clock.MayCoordinate reports that.
func ReservationLeft(reserved hlc.Timestamp, nowMillis int64) time.Duration {
	lead := time.Duration(reserved.Millis()-nowMillis) * time.Millisecond
	if lead > maxReservation+MaxFirstHandAhead*time.Millisecond {
		return 0
	}
	return max(lead-leastReservation, 0)
}

// Run renews the reservation before it runs out, until ctx ends or the disk fails. While the disk is slow, it does so without waiting for
// requests, since the first one after a pause would wait for a sync.
func (c *Clock) Run(ctx context.Context) error {
	var again <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.due:
		case <-again:
		}
		if err := c.reserveUpTo(hlc.At(c.Now() + c.renewalMillis())); err != nil {
			return err
		}
		again = nil
		if time.Duration(c.length.Load()) > leastReservation {
			again = time.After(renewAfter)
		}
	}
}

// renewalMillis returns how much of the reservation is left when it is renewed.
func (r *reservation) renewalMillis() int64 {
	return (time.Duration(r.length.Load()) - renewAfter).Milliseconds()
}

// Covers reports whether ts is reserved already, so that nothing waits for the disk.
func (c *Clock) Covers(ts hlc.Timestamp) bool {
	return ts <= hlc.Timestamp(c.reserved.Load()) || mutant.On("clock-not-durable")
}

// Renew has the reservation renewed if that is due, and returns a channel that is closed after the next renewal. It is for callers that must be able
// to give up waiting. They have to call it before they check Covers.
func (c *Clock) Renew() <-chan struct{} {
	renewed := *c.renewed.Load()
	chans.Signal(c.due)
	return renewed
}

// cover returns when ts is reserved.
func (c *Clock) cover(ts hlc.Timestamp) error {
	left := hlc.Timestamp(c.reserved.Load()).Millis() - ts.Millis()
	if left < c.renewalMillis() && !mutant.On("clock-not-durable") {
		chans.Signal(c.due)
	}
	if c.Covers(ts) {
		return nil
	}
	return c.reserveUpTo(ts)
}

// reserveUpTo reserves ts, and as much more as it may. So one write to the disk serves all callers that wait for
// it, each with a later timestamp.
func (c *Clock) reserveUpTo(ts hlc.Timestamp) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ts <= hlc.Timestamp(c.reserved.Load()) {
		return nil
	}
	began := time.Now()
	want := max(ts, hlc.At(c.Now()+time.Duration(c.length.Load()).Milliseconds()))
	if err := c.reserve(want); err != nil {
		return fmt.Errorf("reserve clock: %w", err)
	}
	c.noteWrite(time.Since(began))
	c.reserved.Store(uint64(want))
	close(*c.renewed.Swap(new(make(chan struct{}))))
	return nil
}

// noteWrite sets the length of the next reservations by how long a write has taken.
// REQUIRES: r.mu is held.
func (r *reservation) noteWrite(took time.Duration) {
	if (took < r.mu.slowest && time.Since(r.mu.slowestAt) < slowWriteMemory) || mutant.On("reservation-stays-short") {
		return
	}
	r.mu.slowest, r.mu.slowestAt = took, time.Now()
	r.length.Store(int64(min(max(writesPerReservation*took, leastReservation), maxReservation)))
}
