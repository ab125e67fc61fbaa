package replica

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Limits of clocks, in milliseconds.
const (
	// MaxFirstHandAhead is how far a first-hand write or a client's timestamp may be ahead
	// of the wall clock.
	MaxFirstHandAhead = 500
	// MaxLead is how far the hybrid clock may lead the wall clock of a node that
	// coordinates.
	MaxLead = 250
	// MaxOffset is how far a coordinating node's clock may be from the median of its
	// peers.
	MaxOffset = 250
	// minPeerSamples is how many peers it takes to stop a node. With fewer it only warns.
	minPeerSamples = 3
	// minWitnesses is how many peers it takes to decide what this node's own replica may accept; see CheckAhead.
	minWitnesses = 2
	// setBack is by how much versions have to be ahead of a clock that peers agree with until the clocks of the
	// cluster count as set back. Less than that is over in a moment.
	setBack = 10_000
	// sampleAge is how long a peer's sample counts, witnessAge how long it can still support another one.
	sampleAge  = 30 * time.Second
	witnessAge = 24 * time.Hour
)

// Clock is the hybrid logical clock that issues the timestamps of one node's versions.
//
// Invariant NoReuse: every timestamp is durably reserved before it is issued or the
// record that carries it is acknowledged, so a restarted node continues above it.
//
// Its time is that of the wall clock, except after the wall clocks of the cluster were set back: see Follow. Peers
// compare the wall clocks themselves.
type Clock struct {
	wall   func() int64
	logger *slog.Logger
	// began and wallBegan are when the clock was made, by the monotonic clock and by the wall clock.
	began     time.Time
	wallBegan int64

	slew atomic.Pointer[hlc.Slew]
	hlc  hlc.Clock
	reservation
	peers struct {
		sync.Mutex
		samples map[uint64]driftSample
		warned  bool
	}
	// median is of the peers heard within sampleAge, witnesses of those heard within witnessAge.
	median, witnesses atomic.Pointer[median]
}

// driftSample is a peer's drift when it was last heard, as Clock.drift is that of this node's own wall clock. Both are
// measured against the monotonic clock. So a jump of this node's wall clock shows at once, and not only when the
// peers are heard again.
type driftSample struct {
	drift time.Duration
	at    time.Time
}

// median is the middle of the peers' drifts, or the middle pair of an even number.
type median struct {
	low, high time.Duration
	samples   int
}

// NewClock returns a clock that continues above what has been reserved. wall
// returns milliseconds since 1970; reserve returns when a timestamp is durable.
// Run must be called.
func NewClock(wall func() int64, reserved hlc.Timestamp, reserve func(hlc.Timestamp) error, logger *slog.Logger) *Clock {
	c := &Clock{wall: wall, logger: logger, began: time.Now(), wallBegan: wall()}
	c.peers.samples = map[uint64]driftSample{}
	c.slew.Store(&hlc.Slew{})
	c.median.Store(&median{})
	c.witnesses.Store(&median{})
	c.hlc.Observe(reserved)
	c.reservation.init(reserved, reserve)
	return c
}

// Wall returns the wall clock, in milliseconds since 1970.
func (c *Clock) Wall() int64 { return c.wall() }

// SetSlew makes the clock follow the time that the cluster has agreed on.
func (c *Clock) SetSlew(s hlc.Slew) { c.slew.Store(&s) }

// agreed returns what the cluster has agreed on.
func (c *Clock) agreed() hlc.Slew {
	if mutant.On("set-back-with-the-clocks") {
		return hlc.Slew{}
	}
	return *c.slew.Load()
}

// time returns the time of the cluster by this node's wall clock, in milliseconds since 1970.
func (c *Clock) time() int64 { return c.agreed().Time(c.wall()) }

// ForClients returns what clocks show when a record expires. Clients compare it with theirs. 0 is never.
func (c *Clock) ForClients(expiresAt int64) int64 {
	if expiresAt == 0 {
		return 0
	}
	return c.agreed().Wall(expiresAt)
}

// FromClients is the inverse of ForClients.
func (c *Clock) FromClients(expiresAt int64) int64 {
	if expiresAt == 0 {
		return 0
	}
	return c.agreed().Time(expiresAt)
}

// Now returns the later of the hybrid clock and the cluster's time, in milliseconds: the
// time by which expiry is decided.
func (c *Clock) Now() int64 { return max(c.hlc.Last().Millis(), c.time()) }

// Last returns the greatest timestamp issued or seen.
func (c *Clock) Last() hlc.Timestamp { return c.hlc.Last() }

// Tick issues a timestamp. Errors are those of the disk.
func (c *Clock) Tick() (hlc.Timestamp, error) {
	ts := c.hlc.Tick(c.time())
	return ts, c.cover(ts)
}

// ObserveTimestamp moves the clock to a timestamp that was seen, if that is later, and returns once it is reserved.
func (c *Clock) ObserveTimestamp(ts hlc.Timestamp) error {
	c.hlc.Observe(ts)
	return c.cover(ts)
}

// Advance moves the clock to a timestamp without reserving that. The caller must not reveal the timestamp before ObserveTimestamp has returned.
func (c *Clock) Advance(ts hlc.Timestamp) { c.hlc.Observe(ts) }

// Passed reports whether the clock is past ts, and Join would change nothing.
func (c *Clock) Passed(ts hlc.Timestamp) bool { return ts <= c.hlc.Last() && c.Covers(ts) }

// CheckAhead refuses a timestamp that is too far ahead of the cluster's time by the wall clock, or of the peers' clocks if they agree that
// this one is ahead. The peers then refuse the writes that this node coordinates. If its own replica accepted them,
// they would spread from there, and stop every node whose clock is right. The last sample of a peer that is down
// still supports that of one that is alive.
func (c *Clock) CheckAhead(ts hlc.Timestamp) error {
	wall := c.wall()
	now, own := c.agreed().Time(wall), c.drift(wall)
	if offset, _ := c.median.Load().offset(own); beyond(offset) {
		if offset, samples := c.witnesses.Load().offset(own); samples >= minWitnesses && beyond(offset) {
			now -= max(0, offset.Milliseconds())
		}
	}
	ahead := ts.Millis() - now
	if ahead <= MaxFirstHandAhead {
		return nil
	}
	hint := ""
	if ahead > setBack {
		hint = ": one of the clocks is wrong, or those of the cluster were set back"
	}
	return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonClockSkew,
		"timestamp is %d ms ahead of this node's clock, the limit is %d ms%s", ahead, MaxFirstHandAhead, hint).
		With("ahead_ms", ahead).With("limit_ms", MaxFirstHandAhead)
}

// MayCoordinate returns why this node must not issue versions now, or nil.
func (c *Clock) MayCoordinate() error {
	if lead := c.hlc.Lead(c.time()); lead > MaxLead {
		if offset, _ := c.Offset(); lead > setBack && !beyond(offset) {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew,
				"the clocks of the cluster were set back, and stored versions are %s ahead of them, so no writes are accepted: check that the clocks are right now; writes then resume by themselves within minutes, or once the setting max_time_ahead is above that",
				(time.Duration(lead)*time.Millisecond).Round(time.Second)).
				With("lead_ms", lead).With("limit_ms", MaxLead)
		}
		return kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew,
			"this node's clock is %d ms behind versions it has seen, the limit is %d ms: check its time synchronisation", lead, MaxLead).
			With("lead_ms", lead).With("limit_ms", MaxLead)
	}
	return c.CheckOffset()
}

// CheckOffset returns why this node must not decide by its wall clock what has expired, or nil. The versions it has
// seen do not matter for that.
func (c *Clock) CheckOffset() error {
	if c.median.Load().samples < minPeerSamples {
		return nil
	}
	if offset, samples := c.Offset(); samples >= minPeerSamples && beyond(offset) {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonClockSkew,
			"this node's clock is off by %s against the median of %d peers, the limit is %d ms: check its time synchronisation", offset.Round(time.Millisecond), samples, MaxOffset).
			With("offset_ms", offset.Milliseconds()).With("limit_ms", MaxOffset)
	}
	return nil
}

// Problem describes what is wrong with the clock, even if there are too few peers to stop the node; else "".
func (c *Clock) Problem() string {
	offset, samples := c.Offset()
	if err := c.MayCoordinate(); err != nil {
		return strings.Replace(err.Error(), "this node's", "its", 1)
	}
	if samples > 0 && beyond(offset) {
		return fmt.Sprintf("its clock is off by %s against %d of its peers, too few to be sure which clock is wrong (it takes %d): check their time synchronisation",
			offset.Round(time.Millisecond), samples, minPeerSamples)
	}
	return ""
}

func beyond(offset time.Duration) bool { return offset.Abs() > MaxOffset*time.Millisecond }

// drift returns how far the wall clock, which now shows wall, has moved away from the monotonic clock since the Clock
// was made.
func (c *Clock) drift(wall int64) time.Duration {
	return time.Duration(wall-c.wallBegan)*time.Millisecond - time.Since(c.began)
}

// Observe notes how far a peer's wall clock is ahead of this node's.
func (c *Clock) Observe(peer uint64, ahead time.Duration) {
	c.peers.Lock()
	defer c.peers.Unlock()
	now := time.Now()
	c.peers.samples[peer] = driftSample{c.drift(c.wall()) + ahead, now}
	var late, all []time.Duration
	for p, o := range c.peers.samples {
		switch age := now.Sub(o.at); {
		case age > witnessAge:
			delete(c.peers.samples, p)
			continue
		case age <= sampleAge:
			late = append(late, o.drift)
		}
		all = append(all, o.drift)
	}
	c.median.Store(medianOf(late))
	c.witnesses.Store(medianOf(all))
	offset, samples := c.Offset()
	if bad := beyond(offset); bad != c.peers.warned {
		c.peers.warned = bad
		if bad {
			c.logger.Warn("this node's clock differs from those of its peers", "offset", offset, "opinions", samples,
				"stops_coordinating", samples >= minPeerSamples)
		} else {
			c.logger.Info("this node's clock agrees with those of its peers again", "offset", offset)
		}
	}
}

// Offset returns how far this clock is ahead of the median of its peers, and how many these are. With an even number
// the nearer one of the middle pair counts, and the offset is 0 between the two. So of three nodes only the one
// whose clock is off sees an offset.
func (c *Clock) Offset() (ahead time.Duration, samples int) {
	return c.median.Load().offset(c.drift(c.wall()))
}

func medianOf(drifts []time.Duration) *median {
	slices.Sort(drifts)
	return &median{low: drifts[(len(drifts)-1)/2], high: drifts[len(drifts)/2], samples: len(drifts)}
}

func (m *median) offset(own time.Duration) (ahead time.Duration, samples int) {
	if m.samples == 0 {
		return 0, 0
	}
	return own - min(max(own, m.low), m.high), m.samples
}

// Lead returns how many milliseconds the hybrid clock leads the cluster's time.
func (c *Clock) Lead() int64 { return c.hlc.Lead(c.time()) }

// LeadOfWall returns how many milliseconds the hybrid clock leads the wall clock.
func (c *Clock) LeadOfWall() int64 { return c.hlc.Lead(c.wall()) }
