package orchestrator

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The time of the cluster stays ahead of the nodes' clocks only if most of these were set back.
func TestTimeContinues(t *testing.T) {
	const minute, now = 60_000, 1_000_000_000
	up := func(lead, offset int64) *adminv1.NodeStatus {
		return &adminv1.NodeStatus{UptimeMs: 10 * minute, SampledAtMs: now, ClockLeadMs: lead, ClockOffsetMs: offset}
	}
	started := up(60*minute, 0)
	started.UptimeMs = 1000
	for _, tc := range []struct {
		what     string
		statuses []*adminv1.NodeStatus
		max      time.Duration
		ahead    int64
	}{
		{"all clocks are right", []*adminv1.NodeStatus{up(0, 0), up(3, 0), up(0, 0)}, 0, 0},
		{"all clocks were set back", []*adminv1.NodeStatus{up(60*minute, 0), up(60*minute+100, 0), up(60*minute, 0)}, 0, 60*minute + timeMargin},
		{"one node knows older versions only", []*adminv1.NodeStatus{up(60*minute, 0), up(60*minute, 0), up(minute, 0)}, 0, 60*minute + timeMargin},
		{"one node had another wrong clock", []*adminv1.NodeStatus{up(60*minute, 0), up(600*minute, 0), up(60*minute, 0)}, 0, 60*minute + timeMargin},
		{"one clock was set back", []*adminv1.NodeStatus{up(60*minute, 0), up(0, 0), up(0, 0)}, 0, 0},
		{"it is over in a moment", []*adminv1.NodeStatus{up(9000, 0), up(9000, 0), up(9000, 0)}, 0, 0},
		{"clocks disagree", []*adminv1.NodeStatus{up(60*minute, -500), up(60*minute, 0), up(0, 500)}, 0, 0},
		{"the machines have just started", []*adminv1.NodeStatus{started, started, up(60*minute, 0)}, 0, 0},
		{"the limit is lower", []*adminv1.NodeStatus{up(60*minute, 0), up(60*minute, 0), up(60*minute, 0)}, time.Hour, 0},
		{"a day is too much", []*adminv1.NodeStatus{up(1440*minute, 0), up(1440*minute, 0), up(1440*minute, 0)}, 0, 0},
		{"people allow more", []*adminv1.NodeStatus{up(1440*minute, 0), up(1440*minute, 0), up(1440*minute, 0)}, 25 * time.Hour, 1440*minute + timeMargin},
		{"one of one", []*adminv1.NodeStatus{up(60*minute, 0)}, 0, 60*minute + timeMargin},
		{"one of two", []*adminv1.NodeStatus{up(60*minute, 0), up(0, 0)}, 0, 0},
		{"two of two", []*adminv1.NodeStatus{up(60*minute, 0), up(61*minute, 0)}, 0, 61*minute + timeMargin},
	} {
		t.Run(tc.what, func(t *testing.T) {
			s, _ := ringOf(t, len(tc.statuses))
			if tc.max > 0 {
				next := *s.Topology
				next.Settings.MaxTimeAhead = tc.max
				s = &clusterstate.State{Topology: &next}
			}
			v := alive(s)
			v.status = func(incarnation uint64) *adminv1.NodeStatus { return tc.statuses[incarnation-1] }
			cmd := keepTime(s, v)
			if tc.ahead == 0 {
				if cmd != nil {
					t.Fatalf("it decides on %v", cmd)
				}
				return
			}
			if cmd == nil {
				t.Fatal("it decides on nothing")
			}
			if tc.max > 0 {
				return
			}
			next, _, err := s.Apply(cmd)
			if err != nil {
				t.Fatal(err)
			}
			if got := next.Topology.Settings.TimeAhead.Ahead(now); got != tc.ahead {
				t.Errorf("the time is %d ms ahead, want %d", got, tc.ahead)
			}
			if again := keepTime(next, v); again != nil {
				t.Errorf("then it decides on %v", again)
			}
		})
	}
}
