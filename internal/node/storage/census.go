package storage

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Censuses keeps a census of some places: see package census. Each write to such a place costs a read of the record before it. It is safe
// for concurrent use.
type Censuses struct {
	store *Store
	// changing is shared by the commits that change rows of partitions, from their first look at the store until they are visible. With
	// the exclusive lock, each census and the store agree. It is taken before any latch.
	changing sync.RWMutex
	// places is replaced under the exclusive lock, and never changed.
	places atomic.Pointer[map[Place]*placeCensus]
	wake   chan struct{}
}

// placeCensus is the census of a place.
type placeCensus struct {
	place Place
	// isDue is set while it may have something to read.
	isDue atomic.Bool
	mu    struct {
		sync.Mutex
		// census is nil until the first step, and after the rows have changed in another way than by Apply.
		census *census.Census
		// reading is the range of the step that is under way. leastWritten is the least of its keys that has changed since, or nil.
		reading      partition.KeyRange
		leastWritten []byte
	}
}

// Track sets which places have a census. Their namespaces must have heads.
func (z *Censuses) Track(places []Place) {
	was, is := *z.places.Load(), make(map[Place]*placeCensus, len(places))
	for _, p := range places {
		if is[p] = was[p]; is[p] == nil {
			is[p] = &placeCensus{place: p}
			is[p].isDue.Store(true)
		}
	}
	z.changing.Lock()
	defer z.changing.Unlock()
	z.places.Store(&is)
}

// Wake returns a channel that is ready after a census has become due.
func (z *Censuses) Wake() <-chan struct{} { return z.wake }

func (z *Censuses) of(p Place) *placeCensus { return (*z.places.Load())[p] }

func (z *Censuses) markDue(c *placeCensus) {
	c.isDue.Store(true)
	chans.Signal(z.wake)
}

// discard has a place counted again.
// REQUIRES: c.mu is held.
func (z *Censuses) discard(c *placeCensus) {
	c.mu.census = nil
	z.markDue(c)
}

// forget has some places counted again, whose records have changed in another way than by Apply.
func (z *Censuses) forget(matches func(Place) bool) {
	for p, c := range *z.places.Load() {
		if matches(p) {
			c.mu.Lock()
			z.discard(c)
			c.mu.Unlock()
		}
	}
}

// counts reports whether a census has a key.
func (z *Censuses) counts(p Place, key []byte) bool {
	return z.of(p) != nil && !partition.IsReserved(key)
}

// note counts the change of a row.
// REQUIRES: changing is shared until the change is visible.
func (z *Censuses) note(p Place, key []byte, was, is census.Row) {
	c := z.of(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.reading.Has(key) && (c.mu.leastWritten == nil || bytes.Compare(key, c.mu.leastWritten) < 0) {
		c.mu.leastWritten = bytes.Clone(key)
	}
	if c.mu.census != nil && c.mu.census.Note(key, was, is) {
		z.markDue(c)
	}
}

// clear reports whether a range tombstone is known to delete all rows of its range. Otherwise the place is read again, which removes those
// that it deletes.
// REQUIRES: changing is held.
func (z *Censuses) clear(p Place, t partition.RangeTombstone) bool {
	c := z.of(p)
	if c == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.reading = partition.KeyRange{}
	if c.mu.census != nil && c.mu.census.Clear(t) {
		return true
	}
	z.discard(c)
	return false
}

// Tallies returns those of a place at a time, without some keys, and the time of its latest row. It reports false if they are not known.
func (z *Censuses) Tallies(p Place, nowMillis int64, without [][]byte) (_ []census.SectionTally, latest hlc.Timestamp, ok bool) {
	c := z.of(p)
	if c == nil {
		return nil, 0, false
	}
	z.changing.Lock()
	defer z.changing.Unlock()
	var rows []census.Row
	for _, key := range without {
		was, err := z.store.replaced(p, appendRecordKey(nil, p.Namespace, p.Vnode, key))
		if err != nil {
			return nil, 0, false
		}
		rows = append(rows, was.row(key))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.census == nil {
		return nil, 0, false
	}
	tallies, ok := c.mu.census.Tallies(nowMillis, rows)
	return tallies, c.mu.census.Latest(), ok
}

// Sample returns a random key with a value from some ranges of whole sections, and about how many there are. The key is nil if it has found none.
// It leaves out the keys in without, which must be in order.
func (z *Censuses) Sample(p Place, ranges []partition.KeyRange, nowMillis int64, without [][]byte) (sample []byte, keys int) {
	block, keys := z.pick(p, ranges, nowMillis, without)
	if keys == 0 {
		return nil, 0
	}
	live, readBytes := 0, 0
	// After an error, any key that was found will do.
	_ = z.store.ScanRange(Range{Place: p, Start: block.Start, End: block.End, Unsynced: true}, func(key, encoded []byte) bool {
		rec, err := record.Decode(encoded)
		_, isLeftOut := slices.BinarySearchFunc(without, key, bytes.Compare)
		if err == nil && rec.IsLive(nowMillis) && !isLeftOut {
			live++
			if rand.IntN(live) == 0 {
				sample = append(sample[:0], key...)
			}
		}
		readBytes += len(encoded)
		return sample == nil || readBytes < maxSampledBytes
	})
	return sample, keys
}

// pick is census.Census.Pick for a place. The keys in without need not be live.
func (z *Censuses) pick(p Place, ranges []partition.KeyRange, nowMillis int64, without [][]byte) (_ partition.KeyRange, keys int) {
	c := z.of(p)
	if c == nil {
		return partition.KeyRange{}, 0
	}
	z.changing.Lock()
	defer z.changing.Unlock()
	without = slices.DeleteFunc(slices.Clone(without), func(key []byte) bool {
		was, err := z.store.replaced(p, appendRecordKey(nil, p.Namespace, p.Vnode, key))
		return err != nil || !was.row(key).HasValue
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.census == nil {
		return partition.KeyRange{}, 0
	}
	return c.mu.census.Pick(ranges, nowMillis, without, rand.Uint64())
}

// maxSampledBytes bounds the values that Sample reads for a choice.
const maxSampledBytes = 16 << 20

// Advance moves each census to a time, and makes it due. It should be called about once a minute.
func (z *Censuses) Advance(nowMillis int64) {
	for _, c := range *z.places.Load() {
		c.mu.Lock()
		if c.mu.census != nil && !c.mu.census.Advance(nowMillis) {
			c.mu.census = nil
		}
		c.mu.Unlock()
		c.isDue.Store(true)
	}
}

// Due returns the places that may need a Step.
func (z *Censuses) Due() (places []Place) {
	for p, c := range *z.places.Load() {
		if c.isDue.Load() {
			places = append(places, p)
		}
	}
	slices.SortFunc(places, func(a, b Place) int { return cmp.Compare(a.Namespace, b.Namespace) })
	return places
}

// Step reads one block of a place if its census needs that, and reports whether it has. bounds are those of census.New.
// REQUIRES: no other call of Step is running.
func (z *Censuses) Step(p Place, bounds [][]byte, nowMillis int64) (hasRead bool, _ error) {
	c := z.of(p)
	if c == nil {
		return false, nil
	}
	wanted, ok := z.beginStep(c, bounds, nowMillis)
	if !ok {
		return false, nil
	}
	// Writers wait while the lock is held. So the block is read without it, and once more, from the cache, only if it has changed.
	block, err := z.readBlock(p, wanted)
	z.changing.Lock()
	defer z.changing.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	isObsolete := c.mu.census == nil || c.mu.reading.End == nil
	c.mu.reading = partition.KeyRange{}
	if isObsolete {
		return true, nil
	}
	if err == nil && c.mu.leastWritten != nil && block.Has(c.mu.leastWritten) {
		block, err = z.readBlock(p, wanted)
	}
	if err == nil {
		err = z.removeCleared(p, block)
	}
	if err != nil {
		c.isDue.Store(false) // until the next Advance
		return false, fmt.Errorf("count the keys of vnode %d of namespace %d: %w", p.Vnode, p.Namespace, err)
	}
	c.mu.census.Read(block.KeyRange, block.rows)
	return true, nil
}

// beginStep returns the range to read. Each change of it from now on is noted in leastWritten, and each earlier one is visible.
func (z *Censuses) beginStep(c *placeCensus, bounds [][]byte, nowMillis int64) (wanted partition.KeyRange, ok bool) {
	c.mu.Lock()
	if c.mu.census == nil {
		c.mu.census = census.New(bounds, nowMillis)
	}
	if wanted, ok = c.mu.census.Due(); ok {
		c.mu.reading, c.mu.leastWritten = wanted, nil
	}
	c.isDue.Store(ok)
	c.mu.Unlock()
	if ok {
		z.changing.Lock()
		z.changing.Unlock() //lint:ignore SA2001 it waits for the commits that are under way
	}
	return wanted, ok
}
