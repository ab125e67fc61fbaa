package memlimit

import (
	"math"
	"runtime"
	"runtime/debug"
	"testing"
)

func forcedCollections() uint32 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.NumForcedGC
}

func TestOnlyLargeSizesNearTheLimitWait(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(math.MaxInt64))
	used := math.MaxInt64 - headroom()
	for _, c := range []struct {
		what     string
		limit    int64
		bytes    int
		collects bool
	}{
		{"without a limit", math.MaxInt64, 16 << 20, false},
		{"far below the limit", used + 256<<20, 16 << 20, false},
		{"a small size above the limit", 1 << 20, 1 << 10, false},
		{"near the limit", used + 32<<20, 16 << 20, true},
	} {
		debug.SetMemoryLimit(c.limit)
		before := forcedCollections()
		Await(c.bytes)
		collections.Do("", func() (any, error) { return nil, nil }) // on a busy machine, Await may have given up
		if got := forcedCollections() > before; got != c.collects {
			t.Errorf("%s: collects garbage: %v", c.what, got)
		}
	}
}

func TestUnusedCountsOnlyWhatIsAlive(t *testing.T) {
	const size = 64 << 20
	runtime.GC()
	before := Unused()
	alive := make([]byte, size)
	runtime.GC()
	during := Unused()
	runtime.KeepAlive(alive)
	runtime.GC()
	if after := Unused(); before-during < size*9/10 || after-during < size*9/10 {
		t.Errorf("%d bytes lower it by %d, and their end raises it by %d", size, before-during, after-during)
	}
}
