// Package procstat measures the resource usage of this process: CPU, resident memory and I/O wait.
package procstat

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

	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// sampleInterval is how often the process is measured. Its CPU is averaged over cpuWindow samples, and its
// limits are read again after limitSamples.
const (
	sampleInterval = time.Second
	cpuWindow      = 60
	limitSamples   = 10
)

// A node that has used busyShare of its CPU for busyInterval asks clients to use others, too. Until then it limits a client that
// keeps to it, so the interval is short: the usual period of a cgroup's quota, within which a process may use more than its share.
const (
	busyShare    = 0.85
	busyInterval = 100 * time.Millisecond
)

// Sampler measures the process it runs in.
type Sampler struct {
	// cores is how many cores count as full use. 0 means all that the process may use.
	cores float64
	// simulated replaces share in simulations.
	simulated func() float64
	// Limits are what the process may use. They may change while it runs.
	Limits atomic.Pointer[cgroup.Limits]
	// MemoryBytes is the resident memory at the newest sample.
	MemoryBytes atomic.Uint64
	// cpuTime returns the CPU time that the process has used.
	cpuTime func() time.Duration
	// lastBusy is the newest sample that Busy has taken.
	lastBusy atomic.Pointer[busySample]
	mu       struct {
		sync.Mutex
		// used holds the CPU time at the newest samples, oldest first.
		used []cpuSample
	}
}

type cpuSample struct {
	at   time.Time
	used time.Duration
}

type busySample struct {
	cpuSample
	busy bool
}

// NewSampler begins to measure the process: see the field cores.
func NewSampler(cores float64) *Sampler {
	p := &Sampler{cores: cores, cpuTime: cpuTime}
	p.lastBusy.Store(&busySample{cpuSample: cpuSample{time.Now(), cpuTime()}})
	p.readLimits()
	p.sample()
	return p
}

// NewSimulated returns the sampler of a simulated process, which uses some share of its CPU. It reads nothing of the real machine, or
// a simulation could not be replayed.
func NewSimulated(share func() float64) *Sampler {
	p := &Sampler{simulated: share, cpuTime: func() time.Duration { return 0 }}
	p.lastBusy.Store(&busySample{cpuSample: cpuSample{at: time.Now()}})
	p.Limits.Store(&cgroup.Limits{Cores: 2, MemoryBytes: 4 << 30})
	p.MemoryBytes.Store(256 << 20)
	p.sample()
	return p
}

func (p *Sampler) readLimits() {
	l := cgroup.Read()
	p.Limits.Store(&l)
}

// Cores returns the cores that count as full use.
func (p *Sampler) Cores() float64 { return cmp.Or(p.cores, p.Limits.Load().Cores) }

func (p *Sampler) Run(ctx context.Context, every func()) {
	tick := time.Tick(sampleInterval)
	for samples := 1; chans.Await(ctx, tick); samples++ {
		p.sample()
		if p.simulated == nil && samples%limitSamples == 0 {
			p.readLimits()
		}
		every()
	}
}

func (p *Sampler) sample() {
	if p.simulated == nil {
		p.MemoryBytes.Store(memory())
	}
	s := cpuSample{time.Now(), p.cpuTime()}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.used = append(p.mu.used, s)
	if extra := len(p.mu.used) - cpuWindow - 1; extra > 0 {
		p.mu.used = p.mu.used[extra:]
	}
}

// CPU returns the share of its CPU that the process uses, 0 to about 1, averaged over the last minute.
func (p *Sampler) CPU() float64 {
	p.mu.Lock()
	first, last := p.mu.used[0], p.mu.used[len(p.mu.used)-1]
	p.mu.Unlock()
	return p.share(first, last)
}

// Busy reports whether the process has just used nearly all its CPU. It takes samples when it is asked, so that an idle node does
// not wake up for them.
func (p *Sampler) Busy(now time.Time) bool {
	last := p.lastBusy.Load()
	if now.Sub(last.at) < busyInterval {
		return last.busy
	}
	s := cpuSample{now, p.cpuTime()}
	next := &busySample{s, p.share(last.cpuSample, s) > busyShare}
	p.lastBusy.CompareAndSwap(last, next)
	return next.busy
}

// share returns the share of its CPU that the process has used between two samples.
func (p *Sampler) share(first, last cpuSample) float64 {
	if p.simulated != nil {
		return p.simulated()
	}
	span := last.at.Sub(first.at)
	if span <= 0 {
		return 0
	}
	return (last.used - first.used).Seconds() / span.Seconds() / p.Cores()
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0 // it cannot fail with these arguments
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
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
