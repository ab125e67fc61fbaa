package partition

import (
	"bytes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Cache has rows as the last round of a proposer has left them (rule 16). Every write of a row passes through the head, so they are right
// for as long as caspaxos.Last stands. The zero value is empty.
type Cache struct {
	// rows has encoded records, and nil for rows that are absent. Those may have been removed up to promise.
	rows      map[string][]byte
	promise   hlc.Timestamp
	sizeBytes int
}

const (
	// cachedRowBytes is about what a row takes besides its key and record.
	cachedRowBytes = 96
	// maxCachedBytes keeps one row from evicting many. To send a larger one takes longer than a round trip.
	maxCachedBytes = 256 << 10
)

// Has reports whether a round needs no replica for a row.
func (c *Cache) Has(key []byte) bool {
	_, ok := c.rows[string(key)]
	return ok
}

// Row returns the encoded record of a row, or nil if the row is absent.
func (c *Cache) Row(key []byte) (encoded []byte, cached bool) {
	encoded, cached = c.rows[string(key)]
	return encoded, cached
}

// SizeBytes returns about how much memory the rows take.
func (c *Cache) SizeBytes() int { return c.sizeBytes }

// Shrink evicts rows at random, until the rest takes at most so much memory.
func (c *Cache) Shrink(sizeBytes int) {
	for key := range c.rows {
		if c.sizeBytes <= sizeBytes {
			return
		}
		c.remove(key)
	}
	c.rows = nil
}

func (c *Cache) remove(key string) {
	if old, ok := c.rows[key]; ok {
		c.sizeBytes -= len(key) + cap(old) + cachedRowBytes
		delete(c.rows, key)
	}
}

func (c *Cache) set(key string, encoded []byte) {
	if c.rows == nil {
		c.rows = map[string][]byte{}
	}
	if old, ok := c.rows[key]; ok {
		c.sizeBytes -= cap(old)
	} else {
		c.sizeBytes += len(key) + cachedRowBytes
	}
	c.rows[key], c.sizeBytes = encoded, c.sizeBytes+cap(encoded)
}

// Keep brings the cache up to date with a round that has succeeded.
func (r *Round) Keep() {
	c := r.Cache
	if r.Cleared && !mutant.On("cache-outlives-clearing") {
		*c = Cache{}
		return
	}
	for key, row := range r.rows {
		switch rec := row.found.Record; {
		case !cacheable(row.carried.Key):
		case row.written != nil && mutant.On("written-row-not-cached"):
		case r.redone || len(row.written) > maxCachedBytes || row.written == nil && len(rec.Payload) > maxCachedBytes:
			c.remove(key) // a large program would evict all else
		case row.written != nil:
			c.set(key, row.written)
		case row.cached, r.LacksValues && rec.Kind != 0:
		case rec.Kind == 0:
			c.set(key, nil)
			c.promise = max(c.promise, row.found.Forgotten)
		default:
			c.set(key, record.Encode(rec))
		}
	}
}

// cacheable reports whether a key is that of a user, a page or a Holder. Segments are written outside of rounds.
func cacheable(key []byte) bool {
	return !bytes.HasPrefix(key, []byte(reserved)) || IsPage(key) || IsHolderKey(key)
}

// Create says that a page has a number which was never used, so that the round need not ask a replica for it.
func (r *Round) Create(page []byte) {
	created := false
	absent := func([]byte) (record.Record, hlc.Timestamp, error) {
		created = true
		return record.Record{}, 0, nil
	}
	if IsPage(page) && r.stateFrom(absent, page) != nil && created {
		r.rows[string(page)].created = true
	}
}
