package process

import (
	"runtime/metrics"
	"time"
)

// Go collects garbage whenever the heap has doubled. A process that keeps little and handles large values then does so dozens of times a
// second, stops for each, and returns pages to the system that it needs again at once. So its heap may grow by more than its size.
const (
	// usualPercent is Go's default of GOGC.
	usualPercent = 100
	// collectionInterval is for how long the headroom should last, and mostHeadroom its bound in bytes.
	collectionInterval = 500 * time.Millisecond
	mostHeadroom       = 128 << 20
	// allocationMemory is the time over which the rate of allocations is averaged.
	allocationMemory = 2 * time.Second
	// leastLive is the size that Go assumes of smaller heaps.
	leastLive = 4 << 20
)

// headroom decides by how much the heap may grow between two garbage collections.
type headroom struct {
	// allocated counts bytes from the start of the process, and rate is in bytes a second.
	allocated uint64
	rate      float64
	percent   int
}

// next returns the new value of GOGC. since is the time from the last call, and limit that of Go's memory.
func (h *headroom) next(allocated, live uint64, limit int64, since time.Duration) int {
	if since <= 0 {
		return h.percent
	}
	weight := min(since.Seconds()/allocationMemory.Seconds(), 1)
	h.rate += weight * (float64(allocated-h.allocated)/since.Seconds() - h.rate)
	h.allocated = allocated
	bytes := min(h.rate*collectionInterval.Seconds(), mostHeadroom, float64(limit/4))
	want := max(int(100*bytes/float64(max(live, leastLive))), usualPercent)
	if want == usualPercent || want > h.percent*3/2 || want < h.percent*2/3 { // each change stops the process for a moment
		h.percent = want
	}
	return h.percent
}

// heapUse returns how many bytes the process has allocated, and how many the last garbage collection has found alive.
func heapUse() (allocated, live uint64) {
	s := []metrics.Sample{{Name: "/gc/heap/allocs:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64(), s[1].Value.Uint64()
}
