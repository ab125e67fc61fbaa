package process

import (
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
)

const (
	// useInterval is the time between two measurements of the CPU that is used, limitsInterval between two checks
	// of the limits of the process.
	useInterval    = 100 * time.Millisecond
	limitsInterval = 10 * time.Second
)

// tuner tells the Go runtime how many processors (GOMAXPROCS) and how much memory (GOMEMLIMIT, GOGC) it may use, unless the
// environment does. A process has only one: the runtime no longer follows the limits of the process once the number of
// processors has been set, and two tuners would undo each other's changes.
type tuner struct {
	// offHeap is the size of the server's caches outside the Go heap, in bytes.
	offHeap uint64
	// background counts long computations; see processors.
	background *background.Tasks
	// diskWaits is the time that system calls on files have taken, in nanoseconds.
	diskWaits atomic.Int64
	// setsProcessors, setsMemory and setsHeadroom are false if the environment sets the limit.
	setsProcessors, setsMemory, setsHeadroom bool
	headroom                                 headroom
	// heapLimit is the limit of Go's memory.
	heapLimit  int64
	processors processors
	// cpuTime returns the CPU time that the process has used.
	cpuTime func() time.Duration
}

func newTuner(offHeap uint64) *tuner {
	return &tuner{
		offHeap: offHeap, background: background.NewTasks(), cpuTime: cpuTime,
		setsProcessors: os.Getenv("GOMAXPROCS") == "", setsMemory: os.Getenv("GOMEMLIMIT") == "", setsHeadroom: os.Getenv("GOGC") == "",
		headroom: headroom{percent: usualPercent},
	}
}

// follow applies the limits of the process.
func (t *tuner) follow(l cgroup.Limits) {
	t.processors.allow(l.Cores)
	if limit := heapLimit(l.MemoryBytes, t.offHeap); t.setsMemory && limit != debug.SetMemoryLimit(-1) {
		debug.SetMemoryLimit(limit)
	}
	t.heapLimit = debug.SetMemoryLimit(-1)
}

// adaptHeadroom is called after each sample, with its length.
func (t *tuner) adaptHeadroom(since time.Duration) {
	if !t.setsHeadroom {
		return
	}
	allocated, live := heapUse()
	if was := t.headroom.percent; t.headroom.next(allocated, live, t.heapLimit, since) != was {
		debug.SetGCPercent(t.headroom.percent)
	}
}

// run adapts the runtime to the load and to the limits, until ctx ends.
// REQUIRES: follow was called.
func (t *tuner) run(ctx context.Context) {
	set := func(n int) {
		if t.setsProcessors && n != runtime.GOMAXPROCS(0) {
			runtime.GOMAXPROCS(n)
		}
	}
	t.processors.now = t.processors.most
	set(t.processors.now)
	tick := time.NewTicker(useInterval)
	defer tick.Stop()
	began, before, waited, followed := time.Now(), t.cpuTime(), t.diskWaits.Load(), time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.background.Rose():
			set(max(t.processors.now+t.background.Running(), runtime.GOMAXPROCS(0)))
			continue
		case <-tick.C:
		}
		now, used, waits := time.Now(), t.cpuTime(), t.diskWaits.Load()
		if now.Sub(followed) >= limitsInterval {
			t.follow(cgroup.Read())
			followed = now
		}
		since := float64(now.Sub(began))
		set(t.processors.next(float64(used-before)/since, float64(waits-waited)/since, t.background.TakePeak()))
		t.adaptHeadroom(now.Sub(began))
		began, before, waited = now, used, waits
	}
}

// heapLimit returns the limit for the memory of Go. The garbage collector works harder near the limit, and the
// kernel kills a process that uses more than it may. A quarter, at most 1 GiB, is left for what Go does not count:
// the program itself, and the buffers of connections and pages of files that the kernel keeps for the process.
// With almost none of these a node is very slow, because it reads its own code from the disk again and again.
func heapLimit(memory, offHeap uint64) int64 {
	if memory == 0 {
		return math.MaxInt64 // none
	}
	rest := memory - min(memory/4, 1<<30)
	// With less than a quarter, it would do little else than collect garbage.
	return int64(min(max(rest-min(rest, offHeap), memory/4), math.MaxInt64))
}

// Caches is the memory that a configuration gives to caches.
type Caches struct {
	// Text lists the caches for people.
	Text string
	// Bytes is the size of full caches, OffHeapBytes the part outside the Go heap.
	Bytes, OffHeapBytes uint64
}

// describe returns the limits of the process, and the memory that follows from them, for people.
func (c Caches) describe(l cgroup.Limits) string {
	text := fmt.Sprintf("limits of this process: %.3g CPU", l.Cores)
	if l.MemoryBytes > 0 {
		text += fmt.Sprintf(", %d MiB of memory", l.MemoryBytes>>20)
	}
	if c.Text != "" {
		text += "; " + c.Text
	}
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 {
		text += fmt.Sprintf("; Go memory limit %d MiB", limit>>20)
	}
	return text
}

// warn returns a warning if the caches leave little memory for anything else, or "".
func (c Caches) warn(l cgroup.Limits) string {
	if l.MemoryBytes == 0 || c.Bytes <= l.MemoryBytes/4*3 {
		return ""
	}
	return fmt.Sprintf("little memory is left: full caches take %d MiB (%s) of the %d MiB that this process may use, so it may become slow or be killed; lower these settings, or remove them to get sizes that fit",
		c.Bytes>>20, c.Text, l.MemoryBytes>>20)
}
