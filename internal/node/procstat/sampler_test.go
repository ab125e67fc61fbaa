package procstat

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
)

func TestBusyFollowsTheLoad(t *testing.T) {
	const cores, step = 0.5, 10 * time.Millisecond
	p := NewSampler(cores)
	now, used := p.lastBusy.Load().at, p.lastBusy.Load().used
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

func TestProcess(t *testing.T) {
	p := NewSampler(2)
	if p.CPU() != 0 {
		t.Error("CPU of one sample is not 0")
	}
	for range 100 {
		p.sample()
	}
	if len(p.mu.used) != cpuWindow+1 || p.CPU() < 0 {
		t.Errorf("%d samples, CPU %v", len(p.mu.used), p.CPU())
	}
	if memory() < 1<<20 {
		t.Errorf("memory is %d bytes", memory())
	}
	if got := p.Cores(); got != 2 {
		t.Errorf("%v cores count as full use, want the 2 that are set", got)
	}
	if here, got := cgroup.Read().Cores, NewSampler(0).Cores(); got != here {
		t.Errorf("%v cores count as full use, want the %v that the process may use", got, here)
	}
}
