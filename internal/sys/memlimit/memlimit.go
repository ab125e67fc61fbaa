// Package memlimit says how far the heap is below the memory limit, and keeps bursts of large allocations from outrunning the garbage
// collector. It never refuses anything, and does not bound what stays alive.
//
// Go's memory limit is soft. The collector marks in the background, and lets the program allocate meanwhile. Values of 16 MiB are copied in
// milliseconds, so on a busy machine one cycle sees hundreds of MiB more, and the kernel kills the process before that garbage is freed.
package memlimit

import (
	"runtime"
	"runtime/metrics"
	"time"

	"golang.org/x/sync/singleflight"
)

const (
	// leastBytes is the size from which a look at the heap costs nothing beside the work.
	leastBytes = 256 << 10
	// copies is how many times its size a message or value allocates soon afterwards.
	copies = 3
	// maxWait keeps a process with a huge heap serving.
	maxWait = time.Second
)

// collections lets all callers share one. It is global because the heap is.
var collections singleflight.Group

// Await is called before a message or value of some size is brought into memory. If that would exceed the memory limit, it first waits
// for a garbage collection.
func Await(bytes int) {
	if bytes < leastBytes || int64(bytes)*copies <= headroom() {
		return
	}
	collected := collections.DoChan("", func() (any, error) {
		runtime.GC()
		return nil, nil
	})
	select {
	case <-collected:
	case <-time.After(maxWait):
	}
}

// headroom returns how many bytes may be allocated before the memory in use exceeds the limit.
func headroom() int64 {
	samples := []metrics.Sample{
		{Name: "/gc/gomemlimit:bytes"}, {Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/free:bytes"}, {Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	limit, mapped := samples[0].Value.Uint64(), samples[1].Value.Uint64()
	unused := samples[2].Value.Uint64() + samples[3].Value.Uint64()
	return int64(limit) - int64(mapped-unused)
}
