package node

import (
	"bytes"
	"cmp"
	"context"
	"os"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/internal/cgroup"
)

// sampleInterval is how often the process is measured. Its CPU is averaged over cpuWindow samples, and its
// limits are read again after limitSamples.
const (
	sampleInterval = time.Second
	cpuWindow      = 60
	limitSamples   = 10
)

// busyShare is the share of its CPU from which a node asks clients to use others, too.
const busyShare = 0.85

// process measures the process it runs in.
type process struct {
	// cores is how many cores count as full use. 0 means all that the process may use.
	cores float64
	// simulated replaces cpu in simulations.
	simulated func() float64
	// limits are what the process may use. They may change while it runs.
	limits atomic.Pointer[cgroup.Limits]
	// memoryBytes is the resident memory at the newest sample.
	memoryBytes atomic.Uint64
	// busy is set if the process has used nearly all its CPU since the sample before.
	busy atomic.Bool
	mu   struct {
		sync.Mutex
		// used holds the CPU time at the newest samples, oldest first.
		used []cpuSample
	}
}

type cpuSample struct {
	at   time.Time
	used time.Duration
}

// newProcess begins to measure the process: see process.cores.
func newProcess(cores float64) *process {
	p := &process{cores: cores}
	p.readLimits()
	p.sample()
	return p
}

func (p *process) readLimits() {
	l := cgroup.Read()
	p.limits.Store(&l)
}

// allowance returns the cores that count as full use.
func (p *process) allowance() float64 { return cmp.Or(p.cores, p.limits.Load().Cores) }

func (p *process) run(ctx context.Context, every func()) {
	tick := time.Tick(sampleInterval)
	for samples := 1; await(ctx, tick); samples++ {
		p.sample()
		if p.simulated == nil && samples%limitSamples == 0 {
			p.readLimits()
		}
		every()
	}
}

func (p *process) sample() {
	p.memoryBytes.Store(memory())
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return
	}
	s := cpuSample{time.Now(), time.Duration(u.Utime.Nano() + u.Stime.Nano())}
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.mu.used); n > 0 && p.simulated != nil {
		p.busy.Store(p.simulated() > busyShare)
	} else if n > 0 {
		last := p.mu.used[n-1]
		p.busy.Store((s.used - last.used).Seconds() > busyShare*p.allowance()*s.at.Sub(last.at).Seconds())
	}
	p.mu.used = append(p.mu.used, s)
	if extra := len(p.mu.used) - cpuWindow - 1; extra > 0 {
		p.mu.used = p.mu.used[extra:]
	}
}

// cpu returns the share of its CPU that the process uses, 0 to about 1, averaged over the last minute.
func (p *process) cpu() float64 {
	if p.simulated != nil {
		return p.simulated()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	first, last := p.mu.used[0], p.mu.used[len(p.mu.used)-1]
	span := last.at.Sub(first.at)
	if span <= 0 {
		return 0
	}
	return (last.used - first.used).Seconds() / span.Seconds() / p.allowance()
}

// memory returns the process's resident memory in bytes.
func memory() uint64 {
	b, err := os.ReadFile("/proc/self/statm")
	if err == nil {
		if f := bytes.Fields(b); len(f) > 1 {
			if pages, err := strconv.ParseUint(string(f[1]), 10, 64); err == nil {
				return pages * uint64(os.Getpagesize())
			}
		}
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Sys
}
