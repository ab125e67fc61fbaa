package node

import (
	"context"
	"fmt"
	"runtime/metrics"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// cacheShare is the part of the memory that each of three things takes by default: the two caches, and all
// memtables together. With 1 GiB they have their full sizes, and more than half of the memory remains for
// requests, Merkle trees and moves.
const cacheShare = 8

// DefaultsFor returns Defaults with caches that fit into the memory that the process may use. 0 means that it
// is not known.
func DefaultsFor(memoryBytes uint64) Config {
	c := Defaults()
	c.MemoryBytes = memoryBytes
	if memoryBytes == 0 {
		return c
	}
	mib := int64(min(memoryBytes/cacheShare, 1<<40)) >> 20
	c.MemTableBytes = min(c.MemTableBytes, max(mib/4, 1)<<20)
	if memoryBytes < ampleMemory {
		mib /= 2 // the largest values, connections and the program itself do not shrink with the memory
	}
	c.CacheBytes = min(c.CacheBytes, max(mib, 1)<<20)
	c.RecordCacheBytes = min(c.RecordCacheBytes, max(mib, 1)<<20)
	return c
}

// extendInterval is how often the cache of records follows the memory that is free.
const extendInterval = 5 * time.Second

// cachesGrow reports whether the caches may exceed their sizes. Sizes that somebody has chosen are kept.
func (c *Config) cachesGrow() bool {
	sized := func(d Config) bool { return c.CacheBytes == d.CacheBytes && c.RecordCacheBytes == d.RecordCacheBytes }
	return sized(Defaults()) || sized(DefaultsFor(c.MemoryBytes))
}

// blockCacheBytes returns the size of the block cache. It has to hold the indexes and filters, which grow with the data. Other blocks are
// nearly as well off in the page cache, which gives way when other programs need the memory.
func (c *Config) blockCacheBytes() int64 {
	if !c.cachesGrow() {
		return c.CacheBytes
	}
	return max(c.CacheBytes, int64(min(c.MemoryBytes/(2*cacheShare), 1<<40)))
}

// leastMemory is what a node needs. Below ampleMemory, caches must stay small, to leave room for a burst of the largest values.
const leastMemory, ampleMemory = 512 << 20, 1 << 30

// versionCacheEntries returns 0 for the usual size, about 20 MiB, unless memory is scarce.
func (c *Config) versionCacheEntries() int {
	if c.MemoryBytes >= leastMemory {
		return 0
	}
	return int(c.MemoryBytes >> 13)
}

// maxStalledBytes returns how many bytes of writes may wait for a stalled store. With their frames and batches they take four times as much.
func (c *Config) maxStalledBytes() int64 { return int64(c.MemoryBytes / (4 * cacheShare)) }

// bufferBytes returns the unit in which backups and feeds size their buffers. One node may make a backup and also serve its watch, which
// takes about ten of them while replicas catch up.
func (c *Config) bufferBytes() int {
	const usual = 16 << 20
	if c.MemoryBytes == 0 {
		return usual
	}
	return int(min(max(c.MemoryBytes/(8*cacheShare), 1<<20), usual))
}

// maxExtension returns by how many bytes the cache of records may exceed its size. On a small machine it may double: a header saves a disk
// read with 20 bytes, and the page cache needs the whole record for that.
func (c *Config) maxExtension() int64 {
	if !c.cachesGrow() || c.MemoryBytes < ampleMemory {
		return 0
	}
	most := max(int64(min(c.MemoryBytes/cacheShare, 1<<40)), 2*DefaultsFor(c.MemoryBytes).RecordCacheBytes)
	return max(most-c.RecordCacheBytes, 0)
}

// extension returns by how many bytes a cache may exceed its size now, if it does so by used. Other programs and nodes may run on the
// machine, so a third of its memory has to stay available. The cache takes a quarter of the rest at a time: the garbage collector
// needs as much again, and other nodes see the same memory. It shrinks at the same rate.
func extension(used, limit int64, total, available uint64) int64 {
	return min(max(used+(int64(available)-int64(total/3))/4, 0), limit)
}

// heapExtension is extension for the limit of Go's heap. Live data may take three fifths of that. With much more, the garbage collector
// would run every second, and delay more requests than the cache speeds up.
func heapExtension(used int64, live, limit uint64) int64 {
	return max(used+(int64(limit/5*3)-int64(live))/4, 0)
}

// heapUse returns what the last garbage collection has found alive, and the limit.
func heapUse() (live, limit uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64(), samples[1].Value.Uint64()
}

// sizeCaches lets the cache of records grow into memory that nobody needs, until ctx ends. What proposers cache comes out of it, and may
// take half.
func (n *Node) sizeCaches(ctx context.Context) {
	limit := n.cfg.maxExtension()
	for tick := time.Tick(extendInterval); ; {
		extra, proposers := int64(0), n.coordinator.CachedBytes()
		if limit > 0 {
			total, available := cgroup.MachineMemory()
			live, heapLimit := heapUse()
			used := max(n.store.RecordCacheBytes()+proposers-n.cfg.RecordCacheBytes, 0)
			extra = min(extension(used, limit, total, available), heapExtension(used, live, heapLimit))
		}
		half := (n.cfg.RecordCacheBytes + extra) / 2
		n.coordinator.LimitCache(half)
		n.store.ExtendRecordCache(extra - min(proposers, half))
		if !chans.Await(ctx, tick) {
			return
		}
	}
}

// Caches says how much memory a configuration gives to caches.
type Caches struct {
	// Text lists the sizes by setting, for people.
	Text string
	// Bytes is what the caches take when they are full, and OffHeapBytes the part of it that is not on Go's
	// heap.
	Bytes, OffHeapBytes uint64
}

// Caches returns the caches of a configuration.
// REQUIRES: Validate returned nil, or is running.
func (c *Config) Caches() Caches {
	store := uint64(c.blockCacheBytes() + storage.UsualMemTables*c.MemTableBytes)
	out := Caches{
		Text:  fmt.Sprintf("cache_bytes %d MiB, record_cache_bytes %d MiB, memtable_bytes %d MiB", c.blockCacheBytes()>>20, c.RecordCacheBytes>>20, c.MemTableBytes>>20),
		Bytes: store + uint64(c.RecordCacheBytes),
	}
	if storeOffHeap {
		out.OffHeapBytes = store
	}
	return out
}

// checkCaches returns an error if the caches do not fit into memory. The defaults of older versions, which
// many configuration files contain, are always accepted: they fit while there is little data.
func (c *Config) checkCaches() error {
	if min(c.CacheBytes, c.RecordCacheBytes, c.MemTableBytes) < 0 {
		return nil // that is an error of its own
	}
	d := Defaults()
	if c.CacheBytes <= d.CacheBytes && c.RecordCacheBytes <= d.RecordCacheBytes && c.MemTableBytes <= d.MemTableBytes {
		return nil
	}
	least := uint64(max(c.CacheBytes, c.MemTableBytes) + c.RecordCacheBytes) // what released versions accept gets only a warning
	if need := c.Caches(); c.MemoryBytes > 0 && least > c.MemoryBytes {
		return fmt.Errorf("the caches do not fit into memory: they take %d MiB when they are full (%s), and this process may use %d MiB; lower them, or leave them out for sizes that fit", need.Bytes>>20, need.Text, c.MemoryBytes>>20)
	}
	return nil
}
