package memlimit

import (
	"runtime/metrics"
	"sync"
)

// live has the samples of Unused, which would otherwise allocate them for each request.
var live = struct {
	sync.Mutex
	samples []metrics.Sample
}{samples: []metrics.Sample{{Name: "/gc/gomemlimit:bytes"}, {Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}}

// Unused returns how far the stacks, and the objects that the last garbage collection has found alive, are below the memory limit. It is
// negative if they exceed the limit.
func Unused() int64 {
	live.Lock()
	defer live.Unlock()
	metrics.Read(live.samples)
	limit, objects, stacks := live.samples[0].Value.Uint64(), live.samples[1].Value.Uint64(), live.samples[2].Value.Uint64()
	return int64(limit) - int64(objects+stacks)
}
