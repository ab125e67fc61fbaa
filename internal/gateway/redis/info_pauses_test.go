package redis_test

import (
	"runtime/metrics"
	"testing"
)

// Monitoring calls INFO often, so it must not stop the goroutines of other clients. The test is not parallel, because it counts the
// pauses of the whole process.
func TestInfoDoesNotStopTheWorld(t *testing.T) {
	pauses := func() (sum uint64) {
		samples := []metrics.Sample{{Name: "/sched/pauses/total/other:seconds"}}
		metrics.Read(samples)
		for _, count := range samples[0].Value.Float64Histogram().Counts {
			sum += count
		}
		return sum
	}
	r := dial(t, startCluster(t, 1).gateways[0])
	const calls = 100
	before := pauses()
	for range calls {
		r.says("used_memory:", "info")
	}
	if stops := pauses() - before; stops >= calls {
		t.Errorf("%d calls of INFO have stopped the world %d times", calls, stops)
	}
}
