package client

import (
	"testing"
	"time"
)

func TestCallsGoInRuns(t *testing.T) {
	for name, test := range map[string]struct {
		last, other candidate
		stays       bool
	}{
		"a little more load": {candidate{load: 15}, candidate{load: 10}, true},
		"twice the load":     {candidate{load: 20}, candidate{load: 10}, false},
		"the other is idle":  {candidate{load: 1}, candidate{load: 0}, false},
		"slow":               {candidate{load: 15, slow: true}, candidate{load: 10}, false},
	} {
		test.last.run, test.other.run = 7, 2 // the runs between these went to other replica sets
		if got, begins := inRuns([]candidate{test.other, test.last}); (got == test.last) != test.stays || begins == test.stays {
			t.Errorf("%s: the next call goes to %+v", name, got)
		}
	}
}

func TestOwnCallsDoNotMakeANodeSlow(t *testing.T) {
	for name, test := range map[string]struct {
		took  time.Duration
		ahead int
		slow  bool
	}{
		"a single caller":                     {3 * time.Millisecond, 0, true},
		"many callers":                        {3 * time.Millisecond, 50, false},
		"a distant node":                      {20 * time.Millisecond, 50, true},
		"a distant node with very many calls": {20 * time.Millisecond, 500, true},
	} {
		var l link
		now, all := time.Now(), []candidate{{}, {latency: float64(time.Millisecond)}}
		for range 1000 {
			l.note(aGet, now, test.took, test.ahead)
		}
		all[0].latency, all[0].queueing = l.latencies[aGet].now(now)
		if weigh(all); all[0].slow != test.slow {
			t.Errorf("%s: slow is %t", name, all[0].slow)
		}
	}
}
