package storage

import (
	"hash/maphash"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// recordCache holds records that are read often or were written lately. Reads of them need neither search the levels of
// the store nor join what they find there. Each stripe has one.
//
// Invariant: a record in the cache is what a read with the latch held would return. It is
// a value without an expiry: dead records are removed from the store without a write.
//
// REQUIRES of all methods: the stripe's latch is held.
type recordCache struct {
	clockCache[cachedRecord]
	bytes, limit int64 // a limit of 0: nothing is cached
	// extra is how far records that are read may exceed the limit: see Store.ExtendRecordCache.
	extra int64
	// headers takes up to seven eighths of the limit, as the store gets more keys.
	headers headerCache
}

type cachedRecord struct {
	version record.Version
	encoded []byte // not to be changed: readers may have it
}

// cachedOverhead is about what the cache takes for a record besides its key and bytes.
const cachedOverhead = 128

// usualRecordBytes is for how much of the cache its doorkeeper has an entry.
const usualRecordBytes = 1 << 10

func newRecordCache(limit int64) recordCache {
	return recordCache{clockCache: newClockCache[cachedRecord](), limit: limit, headers: headerCache{seed: maphash.MakeSeed()}}
}

func cachedSize[K string | []byte](key K, encoded []byte) int64 {
	return int64(len(key)+len(encoded)) + cachedOverhead
}

// takes reports whether a record may be cached. A large one would evict many others.
func (c *recordCache) takes(key []byte, rec record.Record, encoded []byte) bool {
	return rec.Kind == record.Value && rec.ExpiresAt == 0 && cachedSize(key, encoded) <= c.limit/8
}

// hasRoom reports whether a record that was read fits without evicting another one.
func (c *recordCache) hasRoom(key, encoded []byte) bool {
	return c.size()+cachedSize(key, encoded) <= c.limit+c.extra
}

// set adds a record, or replaces old, which get has returned for the key.
func (c *recordCache) set(key []byte, old *cachedRecord, r cachedRecord) {
	if old != nil {
		c.bytes -= cachedSize(key, old.encoded)
		*old = r
	} else {
		c.add(key, r)
	}
	c.bytes += cachedSize(key, r.encoded)
	c.trim()
}

func (c *recordCache) size() int64        { return c.bytes + c.headers.bytes() }
func (c *recordCache) headerLimit() int64 { return (c.limit + c.extra) / 8 * 7 }

// setHeader notes the header of a key's record, and reports whether it is cached.
func (c *recordCache) setHeader(k storeKey, rec record.Record) bool {
	cached := c.headers.set(k, rec, c.headerLimit())
	c.trim()
	return cached
}

// trim evicts records until the rest fits.
func (c *recordCache) trim() {
	if c.headers.bytes() > c.headerLimit() {
		c.headers.resize(int(c.headerLimit() / headerSetBytes))
	}
	for c.size() > c.limit+c.extra {
		k, evicted := c.evict()
		c.bytes -= cachedSize(k, evicted.encoded)
	}
}

func (c *recordCache) remove(key []byte) {
	if mutant.On("cached-record-kept") {
		return
	}
	if r := c.get(key); r != nil {
		c.bytes -= cachedSize(key, r.encoded)
		c.clockCache.remove(key)
	}
}

// maxUnreadWrites is after how many writes without a read a namespace no longer gets its writes cached, unless it is alone.
const maxUnreadWrites = 4096

// unreadWrites counts the writes of each namespace since its last read. The records of one that is only written, such as a log, would take
// the room of others, and the garbage collector would visit them again and again. Namespaces may share a count.
type unreadWrites [256]atomic.Uint32

func (u *unreadWrites) of(namespace uint32) *atomic.Uint32 { return &u[namespace%uint32(len(u))] }

// read reads before it writes, since all processors share the count.
func (u *unreadWrites) read(namespace uint32) {
	if n := u.of(namespace); n.Load() != 0 {
		n.Store(0)
	}
}

// written counts a write, and reports whether the namespace is only written.
func (u *unreadWrites) written(namespace uint32) bool {
	n := u.of(namespace)
	return n.Load() >= maxUnreadWrites || n.Add(1) >= maxUnreadWrites
}

// ExtendRecordCache lets the cache of records exceed Config.RecordCacheBytes by some bytes, and evicts what no longer fits. If they are
// negative, it stays below that. Only reads and headers fill that space, so a node that is mostly written to takes little of it.
func (s *Store) ExtendRecordCache(bytes int64) {
	s.latches.eachCache(func(c *recordCache) {
		c.extra = bytes / stripes
		c.trim()
	})
}

// RecordCacheBytes returns how much memory the cached records and headers take.
func (s *Store) RecordCacheBytes() (bytes int64) {
	s.latches.eachCache(func(c *recordCache) { bytes += c.size() })
	return bytes
}

// eachCache calls f for the cache of each stripe, with its latch held.
func (l *latches) eachCache(f func(*recordCache)) {
	for i := range l.stripes {
		st := &l.stripes[i]
		st.mu.Lock()
		f(&st.mu.records)
		st.mu.Unlock()
	}
}
