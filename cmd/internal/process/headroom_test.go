package process

import (
	"math"
	"runtime/debug"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
)

func TestHeadroomFollowsAllocations(t *testing.T) {
	h, allocated := headroom{percent: usualPercent}, uint64(0)
	for _, step := range []struct {
		name                string
		perSecond, live     uint64
		limit               int64
		leastWant, mostWant int
	}{
		{"idle", mib, 16 * mib, math.MaxInt64, 100, 100},
		{"large values", 500 * mib, 16 * mib, math.MaxInt64, 533, 800},
		{"full caches", 500 * mib, 200 * mib, math.MaxInt64, 100, 100},
		{"little memory", 500 * mib, 16 * mib, 256 * mib, 400, 400},
		{"idle again", 0, 16 * mib, 256 * mib, 100, 100},
	} {
		got := 0
		for range 100 {
			allocated += step.perSecond / 10
			got = h.next(allocated, step.live, step.limit, time.Second/10)
		}
		if got < step.leastWant || got > step.mostWant {
			t.Errorf("%s: GOGC is %d, want %d to %d", step.name, got, step.leastWant, step.mostWant)
		}
	}
}

var garbage []byte

func TestTunerSetsHeadroomUnlessTheEnvironmentDoes(t *testing.T) {
	keep(t)
	defer debug.SetGCPercent(debug.SetGCPercent(usualPercent))
	for _, set := range []string{"", "100"} {
		t.Setenv("GOGC", set)
		tuner := newTuner(0)
		tuner.follow(cgroup.Limits{Cores: 1})
		for range 256 {
			garbage = make([]byte, mib)
		}
		tuner.adaptHeadroom(time.Second)
		if got := debug.SetGCPercent(usualPercent); (got > usualPercent) != (set == "") {
			t.Errorf("with GOGC=%q, the runtime has %d", set, got)
		}
	}
}
