package node

import (
	"testing"
	"time"
)

func TestBusyFollowsTheLoad(t *testing.T) {
	const cores, step = 0.5, 10 * time.Millisecond
	p := NewProcessSampler(cores)
	now, used := p.lately.Load().at, p.lately.Load().used
	p.cpuTime = func() time.Duration { return used }
	for _, phase := range []struct {
		share   float64
		length  time.Duration
		serving bool
		busy    bool
	}{
		{0.8, time.Second, true, false},
		{0, time.Minute, false, false},
		{1, 200 * time.Millisecond, true, true}, // the idle minute does not hide it
		{0.5, 200 * time.Millisecond, true, false},
	} {
		for range phase.length / step {
			now, used = now.Add(step), used+time.Duration(phase.share*cores*float64(step))
			if phase.serving {
				p.Busy(now)
			}
		}
		if phase.serving && p.Busy(now) != phase.busy {
			t.Errorf("after %s with %.1f of its CPU, busy is %t", phase.length, phase.share, !phase.busy)
		}
	}
}
