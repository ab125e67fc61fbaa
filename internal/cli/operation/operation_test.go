package operation

import (
	"strings"
	"testing"
	"time"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestPace(t *testing.T) {
	start := time.Unix(1000, 0)
	var p rateEstimator
	for _, c := range []struct {
		after time.Duration
		bytes uint64
		done  int
		rate  float64
		still bool
	}{
		{0, 500, 0, 0, false}, {time.Second, 1500, 0, 1000, false}, {2 * time.Second, 1500, 1, 500, false},
		{4 * time.Second, 1500, 1, 250, false}, {5 * time.Second, 1500, 1, 200, true},
		{12 * time.Second, 22_500, 1, 2100, false},                                   // the first seconds are out of the window
		{13 * time.Second, 100, 1, 0, false}, {14 * time.Second, 300, 1, 200, false}, // something was taken back
	} {
		p.note(c.bytes, c.done, start.Add(c.after))
		if rate := p.bytesPerSecond(); rate != c.rate || p.still() != c.still {
			t.Errorf("after %s: %v bytes a second, still: %v, want %v, %v", c.after, rate, p.still(), c.rate, c.still)
		}
	}
	o := &adminv1.ObservedOperation{
		Operation: &topologyv1.Operation{Id: 7, State: topologyv1.Operation_STATE_RUNNING, Moves: []*topologyv1.Move{{}, {}}},
		Moving:    []*adminv1.MoveProgress{{Bytes: 300, WaitsFor: "it is being filled", Filling: true}, {WaitsFor: "node2 is not healthy"}},
	}
	if got := progressText(o, &p); strings.Contains(got, "waits") || !strings.HasSuffix(got, "0 of 2 moves  300 B  200 B/s") {
		t.Errorf("on its way: %s", got)
	}
	p.note(300, 1, start.Add(15*time.Second))
	p.note(300, 1, start.Add(19*time.Second))
	if got := progressText(o, &p); !strings.HasSuffix(got, "0 of 2 moves  300 B  waits: node2 is not healthy") {
		t.Errorf("it stands still: %s", got)
	}
}
