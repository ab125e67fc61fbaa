package process

import (
	"context"
	"math"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
)

const mib = 1 << 20

func TestHeapLimit(t *testing.T) {
	for _, tc := range []struct {
		memory, offHeap uint64
		want            int64
	}{
		{0, 0, math.MaxInt64}, {0, 128 * mib, math.MaxInt64},
		{512 * mib, 0, 384 * mib}, {512 * mib, 64 * mib, 320 * mib},
		{64 << 30, 0, 63 << 30},
		{512 * mib, 400 * mib, 128 * mib}, {512 * mib, 1 << 40, 128 * mib}, // slow, but it goes on
		{math.MaxUint64, 0, math.MaxInt64},
	} {
		if got := heapLimit(tc.memory, tc.offHeap); got != tc.want {
			t.Errorf("%d bytes of memory, %d off the heap: %d, want %d", tc.memory, tc.offHeap, got, tc.want)
		}
	}
}

// keep restores what the runtime is told once the test is over.
func keep(t *testing.T) {
	memory, processors := debug.SetMemoryLimit(-1), runtime.GOMAXPROCS(0)
	t.Cleanup(func() {
		debug.SetMemoryLimit(memory)
		runtime.GOMAXPROCS(processors)
	})
}

func TestTunerFollowsLimits(t *testing.T) {
	keep(t)
	t.Setenv("GOMEMLIMIT", "")
	tuner := newTuner(0)
	for _, memory := range []uint64{1024 * mib, 512 * mib, 2048 * mib} {
		tuner.follow(cgroup.Limits{Cores: 1, MemoryBytes: memory})
		if got := debug.SetMemoryLimit(-1); got != heapLimit(memory, 0) {
			t.Errorf("%d bytes: the limit is %d, want %d", memory, got, heapLimit(memory, 0))
		}
	}
}

// What people set in the environment stays.
func TestTunerLeavesTheEnvironmentAlone(t *testing.T) {
	keep(t)
	t.Setenv("GOMEMLIMIT", "300MiB")
	t.Setenv("GOMAXPROCS", "3")
	debug.SetMemoryLimit(300 * mib) // as the runtime does at the start
	runtime.GOMAXPROCS(3)
	synctest.Test(t, func(t *testing.T) {
		tuner := newTuner(0)
		tuner.follow(cgroup.Limits{Cores: 16, MemoryBytes: 512 * mib})
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		tuner.run(ctx)
		if memory, processors := debug.SetMemoryLimit(-1), runtime.GOMAXPROCS(0); memory != 300*mib || processors != 3 {
			t.Errorf("%d bytes and %d processors, want 300 MiB and 3", memory, processors)
		}
	})
}

// An idle process has one processor in the end, and one more for each background task.
func TestTunerSetsProcessors(t *testing.T) {
	keep(t)
	t.Setenv("GOMAXPROCS", "")
	for _, tasks := range []int{0, 2} {
		synctest.Test(t, func(t *testing.T) {
			tuner := newTuner(0)
			tuner.follow(cgroup.Limits{Cores: 2})
			tuner.background.Add(tasks)
			tuner.cpuTime = func() time.Duration { return 0 } // in virtual time, a moment of work looks like a lot
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			tuner.run(ctx)
			if got, want := runtime.GOMAXPROCS(0), 1+tasks; got != want {
				t.Errorf("%d tasks: %d processors, want %d", tasks, got, want)
			}
		})
	}
}

// Requests would otherwise wait behind the task until the next sample.
func TestATaskGetsItsProcessorAtOnce(t *testing.T) {
	keep(t)
	t.Setenv("GOMAXPROCS", "")
	synctest.Test(t, func(t *testing.T) {
		tuner := newTuner(0)
		tuner.follow(cgroup.Limits{Cores: 8})
		tuner.cpuTime = func() time.Duration { return 0 }
		go tuner.run(t.Context())
		time.Sleep(time.Minute + useInterval/2)
		tuner.background.Add(1)
		synctest.Wait()
		if got := runtime.GOMAXPROCS(0); got != 2 {
			t.Errorf("%d processors with a task, want 2", got)
		}
		tuner.background.Add(-1)
		time.Sleep(2 * useInterval)
		if got := runtime.GOMAXPROCS(0); got != 1 {
			t.Errorf("%d processors after the task, want 1", got)
		}
	})
}

func TestCachesAreDescribed(t *testing.T) {
	keep(t)
	debug.SetMemoryLimit(384 * mib)
	c := Caches{Text: "cache_bytes 64 MiB", Bytes: 64 * mib}
	limits := cgroup.Limits{Cores: 1, MemoryBytes: 512 * mib}
	if got, want := c.describe(limits), "limits of this process: 1 CPU, 512 MiB of memory; cache_bytes 64 MiB; Go memory limit 384 MiB"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got := c.warn(limits); got != "" {
		t.Errorf("warning: %s", got)
	}
	c.Bytes = 400 * mib
	if got := c.warn(limits); !strings.Contains(got, "400 MiB") || !strings.Contains(got, "512 MiB") {
		t.Errorf("warning: %q", got)
	}
	if got := c.warn(cgroup.Limits{Cores: 1}); got != "" {
		t.Errorf("unknown memory: %s", got)
	}
}
