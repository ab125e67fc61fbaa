package storage

import (
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// The block cache grows in growthSteps, one in each growthInterval.
	growthSteps    = 300
	growthInterval = time.Second
	// leastBlockCacheBytes is what it may always take, besides the part of the tables that their indexes and filters may be.
	leastBlockCacheBytes = 128 << 20
	indexShare           = 64
)

// blockCache is Pebble's, but takes new memory only slowly. A miss that reuses the memory of an evicted block costs less than one that
// touches new pages. So a large cache that filled at once would slow down the first gets after a load or a start the most, although
// the page cache has their blocks.
type blockCache struct {
	*pebble.Cache
	// limit is its size without memtables, and allowed how much of that it may take by now. release ends the reservation of the rest.
	limit, allowed int64
	release        func()
}

func newBlockCache(cfg *Config) *blockCache {
	c := &blockCache{Cache: pebble.NewCache(cfg.CacheBytes + UsualMemTables*int64(cfg.MemTableBytes)), limit: cfg.CacheBytes, release: func() {}}
	c.grow(0, 0)
	return c
}

// grow adds a step if the cache is nearly full, and reports whether there are more.
func (c *blockCache) grow(usedBytes, tableBytes int64) (more bool) {
	if usedBytes > c.allowed/4*3 {
		c.allowed += c.limit / growthSteps
	}
	c.allowed = min(max(c.allowed, leastBlockCacheBytes+tableBytes/indexShare), c.limit)
	c.release() // first, or both reservations together would evict blocks
	c.release = c.Reserve(int(c.limit - c.allowed))
	return c.allowed < c.limit
}

// growBlockCache runs until the block cache has its size, or the store is closed.
func (e *engine) growBlockCache() {
	for tick := time.Tick(growthInterval); ; {
		m := e.db.Metrics()
		if !e.blocks.grow(m.BlockCache.Size, m.Total().TablesSize) || !chans.Await(e.closing, tick) {
			return
		}
	}
}
