package slowness

import (
	"math/rand/v2"
	"testing"
	"time"
)

const quick, slow = time.Millisecond, 200 * time.Millisecond

// feed adds one delay for some time, and returns the last state.
func feed(g *Gauge, delay, d time.Duration) (s State) {
	for range d / Interval {
		s = g.Add(delay)
	}
	return s
}

func TestAnEpisode(t *testing.T) {
	var g Gauge
	for _, step := range []struct {
		delay, lasts  time.Duration
		level         Level
		chronic       bool
		whatIsChecked string
	}{
		{slow, 2 * Interval, 0, false, "two slow samples"},
		{quick, time.Minute, 0, false, "they are forgotten"},
		{slow, 3 * Interval, 8, false, "three slow samples"},
		{quick, 9 * time.Second, 8, false, "a short episode lasts 10 s"},
		{quick, time.Second, 0, false, "and then ends"},
		{slow, 9 * time.Second, 8, false, "not yet chronic"},
		{slow, time.Second, 8, true, "chronic"},
		{time.Hour, Interval, 16, true, "the level rises at once, within its bound"},
		{slow, time.Hour, 8, true, "and falls again"},
		{quick, 29 * time.Second, 8, true, "a long episode lasts 30 s"},
		{quick, time.Second, 0, false, "and then ends"},
	} {
		if s := feed(&g, step.delay, step.lasts); s.Level != step.level || (s.Chronic > 0) != step.chronic {
			t.Fatalf("%s: %+v", step.whatIsChecked, s)
		}
	}
}

// Whatever the samples are, work that has left does not return within 10 s of a slow one.
func TestNoFlapping(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var g Gauge
		var last State
		sinceSlow, share := time.Hour, rng.Float64()*rng.Float64()
		for range 2000 {
			delay := quick
			sinceSlow += Interval
			if rng.Float64() < share {
				delay, sinceSlow = slow, 0
			}
			next := g.Add(delay)
			if last.Level > 0 && next.Level == 0 && sinceSlow < 10*time.Second {
				t.Fatalf("seed %d: an episode ends %s after a slow sample", seed, sinceSlow)
			}
			last = next
		}
	}
}

func TestRareStallsAreNotChronic(t *testing.T) {
	var g Gauge
	for range 1000 {
		if s := feed(&g, slow, time.Second); s.Chronic > 0 {
			t.Fatalf("a disk that stalls for one second in six is chronically slow: %+v", s)
		}
		feed(&g, quick, 5*time.Second)
	}
}

func TestOutliers(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		delays   []time.Duration
		outliers int
	}{
		"alone":                   {[]time.Duration{time.Second}, 0},
		"one of two":              {[]time.Duration{ms, 60 * ms}, 1},
		"one of three":            {[]time.Duration{ms, ms, 60 * ms}, 1},
		"two of three":            {[]time.Duration{ms, 200 * ms, 200 * ms}, 0},
		"two of five":             {[]time.Duration{ms, ms, ms, 200 * ms, time.Second}, 2},
		"all, and about the same": {[]time.Duration{100 * ms, 120 * ms, 200 * ms}, 0},
		"all, and one hangs":      {[]time.Duration{time.Second, time.Second, time.Hour}, 1},
	} {
		var levels []Level
		for _, d := range test.delays {
			levels = append(levels, LevelOf(d))
		}
		median, outliers := Median(levels), 0
		for _, l := range levels {
			if l.IsOutlier(median) {
				outliers++
			}
		}
		if outliers != test.outliers {
			t.Errorf("%s: %d outliers, want %d", name, outliers, test.outliers)
		}
	}
}
