package cutover

import "time"

// A copier is one goroutine, and its target may need a round for each key that the source writes in a pipeline. So a cluster can accept a
// load that no copier follows. A conversion then slows the writes down, as QEMU's auto-converge does with a guest (rule 19).

const (
	// toleratedLag is the age of the watermark up to which a copier keeps up. An idle one is about 5.5 s behind.
	toleratedLag = 8 * time.Second
	// speedWindow is the least time over which the speed of a copier is measured.
	speedWindow = 3 * time.Second
	// leastProgress is how far the watermark has to move in it. Less is only the delay of the copier's reports.
	leastProgress = 100 * time.Millisecond
	// A speed is how many seconds of the source's changes a copier applies in a second. One that lags needs leastSpeed, and the governor
	// aims at wantedSpeed.
	leastSpeed, wantedSpeed = 1.25, 2.0
	// leastFactor bounds one step down.
	leastFactor = 1.0 / 64
	// After relaxInterval without a lag, the rate rises by relaxFactor. The limit ends once the writes use less than unusedShare of it.
	relaxInterval = 10 * time.Second
	relaxFactor   = 1.25
	unusedShare   = 0.25
)

// copierSample is the state of a conversion at one time.
type copierSample struct {
	at time.Time
	// lag is the age of the copier's watermark. stalled is set if the copier waits for something other than its own work.
	lag     time.Duration
	stalled bool
	// written is the rate of writes at the busiest node.
	written float64
}

// watermark returns up to when the copier has the source's changes, by the leader's clock.
func (s copierSample) watermark() time.Time { return s.at.Add(-s.lag) }

// governor decides how many writes each node admits in a second. It reads no clock. The zero value has no limit.
type governor struct {
	// rate is 0 while there is no limit, and changedAt is when it was set.
	rate      float64
	changedAt time.Time
	// from begins the window in which the speed is being measured.
	from copierSample
	// slowSpeed is the speed of the last window if that was too low, and else 0. One slow window may be a pause of the feed.
	slowSpeed float64
}

// observe adapts the rate to a sample.
func (g *governor) observe(s copierSample) {
	switch {
	case s.lag <= toleratedLag:
		g.from, g.slowSpeed = s, 0
		g.relax(s)
	case s.stalled, g.from.at.IsZero(), g.from.watermark().Before(g.changedAt): // older changes say nothing of the present rate
		g.from, g.slowSpeed = s, 0
	case s.at.Sub(g.from.at) >= speedWindow && s.watermark().Sub(g.from.watermark()) > leastProgress:
		g.judge(s)
	}
}

// judge ends a window in which the copier has lagged.
func (g *governor) judge(s copierSample) {
	speed := s.watermark().Sub(g.from.watermark()).Seconds() / s.at.Sub(g.from.at).Seconds()
	before := g.slowSpeed
	g.from, g.slowSpeed = s, 0
	switch {
	case speed >= leastSpeed:
	case before == 0:
		g.slowSpeed = speed
	default:
		g.lower(s, max(speed, before)/wantedSpeed)
	}
}

// lower limits the writes to a share of what they are.
func (g *governor) lower(s copierSample, factor float64) {
	present := s.written
	if g.rate > 0 {
		present = min(present, g.rate)
	}
	if present > 0 {
		g.rate, g.changedAt = max(present*max(factor, leastFactor), 1), s.at
	}
}

func (g *governor) relax(s copierSample) {
	switch {
	case g.rate == 0 || s.at.Sub(g.changedAt) < relaxInterval:
	case s.written < g.rate*unusedShare:
		g.rate = 0
	default:
		g.rate, g.changedAt = g.rate*relaxFactor, s.at
	}
}
