package storage

import "testing"

func TestTheBlockCacheGrowsAsItIsUsed(t *testing.T) {
	const limit, step = growthSteps << 22, 1 << 22
	c := newBlockCache(&Config{CacheBytes: limit})
	defer c.Unref()
	for _, s := range []struct {
		what               string
		used, tables, want int64
	}{
		{"unused", 0, 0, leastBlockCacheBytes},
		{"full", leastBlockCacheBytes, 0, leastBlockCacheBytes + step},
		{"emptied by compactions", 0, 0, leastBlockCacheBytes + step},
		{"large indexes", 0, indexShare << 28, leastBlockCacheBytes + 1<<28},
		{"indexes beyond the limit", 0, indexShare * limit, limit},
	} {
		if more := c.grow(s.used, s.tables); c.allowed != s.want || more != (s.want < limit) {
			t.Errorf("%s: it may take %d bytes, want %d; more steps: %t", s.what, c.allowed, s.want, more)
		}
	}
}
