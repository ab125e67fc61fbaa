package client

import "testing"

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
		test.last.turn, test.other.turn = 1, 2
		if got := inRuns([]candidate{test.other, test.last}, 1); (got == test.last) != test.stays {
			t.Errorf("%s: the next call goes to %+v", name, got)
		}
	}
}
