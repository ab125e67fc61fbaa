package cutover

import (
	"slices"
	"time"
)

// A copier is one goroutine, and its target may need a round for each key that the source writes in a pipeline. So a cluster can accept a
// load that no copier follows. A conversion then slows the writes down, as QEMU's auto-converge does with a guest (rule 19).
//
// A lower rate shows in the lag only when the copier reaches the writes that were made under it, which may be minutes later. So the
// governor does not go by the lag. It remembers how much was written when, and so learns how many writes the copier applies in a second.

const (
	// toleratedLag is up to where a copier keeps up. One whose logs close slowly is about 5.5 s behind, and with distant replicas up to 9 s.
	toleratedLag = 10 * time.Second
	// window is the least time over which the copier is measured.
	window = 2 * time.Second
	// leastProgress is how far the copier has to get in a window. Less is only the delay of its reports.
	leastProgress = 20 * time.Millisecond
	// A speed is how many seconds of the source's changes a copier applies in a second. One that lags needs leastSpeed, and the governor
	// aims at wantedSpeed.
	leastSpeed, wantedSpeed = 1.25, 2.0
	// After relaxInterval without a lag, the rate rises by relaxFactor. The limit ends once the writes use less than unusedShare of it.
	relaxInterval = 10 * time.Second
	relaxFactor   = 1.25
	unusedShare   = 0.25
	// The rate stays above leastRate, and above leastShare of the most that the copier has done. A copier that is slow at such a rate has
	// another cause, such as long commands, which need a longer hold.
	leastRate, leastShare = 50, 1.0 / 8
	// maxHistory is an hour of samples.
	maxHistory = 3600
)

// copierSample is the state of a conversion at one time.
type copierSample struct {
	at time.Time
	// lag is the age of the last change that the copier has applied. stalled is set if the copier knows a reason why it waits.
	lag     time.Duration
	stalled bool
	// scanned is set once the scan has ended. Attempts to switch follow, which a rising rate would make fail.
	scanned bool
	// written is how much the busiest node has written since the last sample.
	written float64
}

// position returns up to when the copier has the source's changes, by the leader's clock.
func (s copierSample) position() time.Time { return s.at.Add(-s.lag) }

// governor decides how many writes each node admits in a second. It reads no clock. The zero value has no limit.
type governor struct {
	// rate is 0 while there is no limit, and changedAt is when it was set.
	rate      float64
	changedAt time.Time
	// best is the most writes a second that the copier has applied in two windows in a row.
	best float64
	// history has the latest samples, oldest first.
	history []copierSample
	// from begins the window that is being measured.
	from copierSample
	// last is the result of the window before, if the copier has lagged in that, too. One slow window may be a pause of the feed.
	last *throughput
}

// throughput is what a copier has done in a window.
type throughput struct{ speed, writesPerSecond float64 }

// observe adapts the rate to a sample.
func (g *governor) observe(s copierSample) {
	g.history = append(g.history[max(0, len(g.history)+1-maxHistory):], s)
	switch {
	case s.lag <= toleratedLag:
		g.from, g.last = s, nil
		g.relax(s)
	case s.stalled || g.from.at.IsZero():
		g.from, g.last = s, nil
	case s.at.Sub(g.from.at) >= window && s.position().Sub(g.from.position()) > leastProgress:
		g.judge(s)
	}
}

// judge ends a window in which the copier has lagged.
func (g *governor) judge(s copierSample) {
	speed := s.position().Sub(g.from.position()).Seconds() / s.at.Sub(g.from.at).Seconds()
	now, before := &throughput{speed, speed * g.rateBetween(g.from.position(), s.position())}, g.last
	g.from, g.last = s, now
	if before == nil {
		return
	}
	// Both windows have to call for a change: one of them may have met a pause of the feed, or a step in the rate of writes.
	least, most := min(now.writesPerSecond, before.writesPerSecond), max(now.writesPerSecond, before.writesPerSecond)
	g.best = max(g.best, least)
	slow := max(now.speed, before.speed) < leastSpeed
	switch {
	case g.rate == 0:
		if slow && g.presentRate(s.at)*leastSpeed > most {
			g.set(s.at, most/wantedSpeed)
		}
	case least/wantedSpeed > g.rate:
		g.set(s.at, least/wantedSpeed)
	case slow && most/wantedSpeed < g.rate:
		g.set(s.at, most/wantedSpeed)
	}
}

// halve lowers the rate after an attempt to switch in which the copier has not caught up with the present.
func (g *governor) halve(now time.Time) {
	present := g.presentRate(now)
	if g.rate > 0 {
		present = min(present, g.rate)
	}
	if present/2 >= leastRate {
		g.set(now, present/2)
	}
}

func (g *governor) relax(s copierSample) {
	switch {
	case g.rate == 0 || s.at.Sub(g.changedAt) < relaxInterval:
	case g.presentRate(s.at) < g.rate*unusedShare:
		g.rate = 0
	case !s.scanned:
		g.set(s.at, g.rate*relaxFactor)
	}
}

func (g *governor) set(now time.Time, rate float64) {
	g.rate, g.changedAt = max(rate, leastRate, g.best*leastShare), now
}

func (g *governor) presentRate(now time.Time) float64 {
	return g.rateBetween(now.Add(-relaxInterval/2), now)
}

// rateBetween returns the writes a second between two times, by the samples around them. Before the history, the oldest samples count.
func (g *governor) rateBetween(from, to time.Time) float64 {
	if len(g.history) < 2 {
		return 0
	}
	place := func(t time.Time) int {
		i, _ := slices.BinarySearchFunc(g.history, t, func(s copierSample, t time.Time) int { return s.at.Compare(t) })
		return min(max(i, 1), len(g.history)-1)
	}
	first, last, written := place(from), place(to), 0.0
	for _, s := range g.history[first : last+1] {
		written += s.written
	}
	return written / g.history[last].at.Sub(g.history[first-1].at).Seconds()
}
