// Package slowness detects gray failures (Huang et al., 2017): a disk or a network that works, but slowly. A Gauge turns samples of a delay
// into a level that rises quickly and falls slowly, and IsOutlier compares the levels of processes. The package measures nothing, and does not
// say what happens to a slow process. See DESIGN.md.
package slowness

import (
	"math/bits"
	"slices"
	"time"
)

const (
	// Interval is the time between two samples of a Gauge.
	Interval = 250 * time.Millisecond
	// Threshold is the delay from which a sync or a round trip is slow.
	Threshold = 50 * time.Millisecond
	// maxDelay bounds the level of a disk that hangs.
	maxDelay = time.Minute
)

// Level is the number of binary digits of a slow delay in milliseconds, or 0 for a delay that is not slow. It is coarse, so that it seldom
// has to be announced again.
type Level uint8

// LevelOf returns the level of a delay.
func LevelOf(delay time.Duration) Level {
	if delay < Threshold {
		return 0
	}
	return Level(bits.Len64(uint64(min(delay, maxDelay).Milliseconds())))
}

// Limit returns a bound on the delays of a level.
func (l Level) Limit() time.Duration {
	if l == 0 {
		return 0
	}
	return time.Millisecond << l
}

// Median returns the middle level, or the lower one of the middle pair. It is 0 for no levels. Median sorts its argument.
func Median(levels []Level) Level {
	if len(levels) == 0 {
		return 0
	}
	slices.Sort(levels)
	return levels[(len(levels)-1)/2]
}

// outlierLevels is by how many levels an outlier exceeds the median: its delay is about four times as long.
const outlierLevels = 2

// IsOutlier reports whether a process is much slower than the usual one. If all are slow, none is an outlier.
func (l Level) IsOutlier(median Level) bool { return l >= median+outlierLevels }

// The score of a Gauge rises with each slow sample, and falls half as much with each other one. So it grows while more than a third of the
// samples are slow.
const (
	slowSampleScore = 2
	// beginScore takes three slow samples. A single slow sync is no reason to move work.
	beginScore = 3 * slowSampleScore
	// chronicScore takes 10 s of slow samples, and maxScore falls to 0 in 30 s.
	chronicScore = int(10*time.Second/Interval) * slowSampleScore
	maxScore     = int(30 * time.Second / Interval)
	// recentSamples cover 10 s.
	recentSamples = int(10 * time.Second / Interval)
)

// Gauge follows one delay. Its zero value is ready for use.
//
// An episode of slowness begins after three slow samples. It ends when no sample has been slow for 10 s, and the score has fallen to 0. So
// work that has left a process stays away for 10 to 30 s after the last slow sample, and a disk that is slow now and then has one episode.
type Gauge struct {
	score int
	// recent has the levels of the last samples. next is the index of the oldest one.
	recent [recentSamples]Level
	next   int
	state  State
}

// State is what a Gauge has concluded.
type State struct {
	// Level is that of the slowest recent sample during an episode, and otherwise 0.
	Level Level
	// Delay is the last slow sample of the episode.
	Delay time.Duration
	// Chronic is for how long the episode has been worth telling people about, or 0.
	Chronic time.Duration
}

// Add counts a sample, and returns the new state.
func (g *Gauge) Add(delay time.Duration) State {
	level := LevelOf(delay)
	g.recent[g.next] = level
	g.next = (g.next + 1) % recentSamples
	if level > 0 {
		g.score = min(g.score+slowSampleScore, maxScore)
	} else {
		g.score = max(g.score-1, 0)
	}
	peak := slices.Max(g.recent[:])
	inEpisode := g.state.Level > 0 || g.score >= beginScore
	if !inEpisode || (peak == 0 && g.score == 0) {
		g.state = State{}
		return g.state
	}
	if peak > 0 {
		g.state.Level = peak
	}
	if level > 0 {
		g.state.Delay = delay
	}
	if g.score == 0 {
		g.state.Chronic = 0
	} else if g.state.Chronic > 0 || g.score >= chronicScore {
		g.state.Chronic += Interval
	}
	return g.state
}
