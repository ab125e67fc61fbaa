package coordinator

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// tick returns a new timestamp.
func tick(r *run) (hlc.Timestamp, error) {
	if err := awaitReservation(r); err != nil {
		return 0, err
	}
	return r.c.cfg.Clock.Tick()
}

// advanceClock moves the clock to a timestamp that was seen.
func advanceClock(r *run, ts hlc.Timestamp) error {
	clock := r.c.cfg.Clock
	if !clock.Covers(ts) {
		clock.Advance(ts)
		if err := awaitReservation(r); err != nil {
			return err
		}
	}
	return clock.ObserveTimestamp(ts)
}

const (
	// ownDiskPatience is how long a request waits for the disk of a node that is slower than the others, and ownDiskPoll how often it
	// checks whether the node is.
	ownDiskPatience = 500 * time.Millisecond
	ownDiskPoll     = 100 * time.Millisecond
)

// awaitReservation returns when the clock has reserved the present time. That is the only thing for which a coordinator needs its own
// disk. If the disk has just become slow or hangs, the request is refused, so that its client or its sender asks another node.
func awaitReservation(r *run) error {
	cfg := &r.c.cfg
	isReserved := func() bool { return cfg.Clock.Covers(hlc.At(cfg.Clock.Now() + 1)) }
	if isReserved() {
		return nil
	}
	return r.awaitOwnDisk(func(ctx context.Context) error {
		began := time.Now()
		for renewed := cfg.Clock.Renew(); !isReserved(); renewed = cfg.Clock.Renew() {
			waited := time.Since(began)
			if ctx.Err() != nil || (waited >= ownDiskPatience && cfg.Slow(cfg.Self)) {
				return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the disk of node %s is slow: the request has waited %s for it",
					cfg.Fence.Topology().NodeName(cfg.Self), waited.Round(time.Millisecond))
			}
			select {
			case <-renewed:
			case <-ctx.Done():
			case <-time.After(ownDiskPoll):
			}
		}
		return nil
	})
}

// observeTimestamp moves the clock past a version that a client is about to see, so that what this node writes
// afterwards is newer.
func (c *Coordinator) observeTimestamp(r *run, ts hlc.Timestamp) error {
	if c.cfg.Clock.Passed(ts) {
		return nil
	}
	if c.cfg.Clock.CheckAhead(ts) != nil {
		return nil // the replica that accepted it had another clock; nothing can be newer than it yet
	}
	return advanceClock(r, ts)
}

// since returns how long ago a timestamp was.
func (c *Coordinator) since(ts hlc.Timestamp) time.Duration {
	return time.Duration(c.cfg.Clock.Now()-ts.Millis()) * time.Millisecond
}

// checkClient refuses a timestamp of a client that is too far ahead. why says what that means, unless this node has the
// reason itself.
func (c *Coordinator) checkClient(ts hlc.Timestamp, field, why string) error {
	err := c.cfg.Clock.CheckAhead(ts)
	if err == nil {
		return nil
	}
	if own := c.cfg.Clock.MayCoordinate(); own != nil {
		return own
	}
	e := kverror.AsError(err).With("field", field)
	e.Code, e.Message = codes.InvalidArgument, why+": "+e.Message
	return e
}

// newVersion returns the version of a write, unless it is too late for one.
func (c *Coordinator) newVersion(r *run, startBy time.Time) (record.Version, error) {
	v := record.Version{Incarnation: c.cfg.Self}
	err := c.cfg.Clock.MayCoordinate()
	if err == nil {
		v.Time, err = tick(r)
	}
	if err == nil {
		err = tooLate(startBy) // after the clock was read: no version is of a later time
	}
	return v, err
}

// toWall converts a time to start by for another node, to milliseconds of the wall clock. Here and in fromWall, a pause between the readings
// of the two clocks makes the limit earlier.
func (c *Coordinator) toWall(startBy time.Time) int64 {
	if startBy.IsZero() {
		return 0
	}
	wall := c.cfg.Clock.Wall()
	return wall + time.Until(startBy).Milliseconds()
}

// fromWall is the inverse of toWall.
func (c *Coordinator) fromWall(startByMillis int64) time.Time {
	if startByMillis == 0 {
		return time.Time{}
	}
	now := time.Now()
	return now.Add(time.Duration(startByMillis-c.cfg.Clock.Wall()) * time.Millisecond)
}

// tooLate refuses a write whose client may have sent it to another node by now.
func tooLate(startBy time.Time) error {
	late := time.Since(startBy)
	if startBy.IsZero() || late <= 0 {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonTooLate, "the write arrived %s after the time by which it had to start", late.Round(time.Millisecond))
}
