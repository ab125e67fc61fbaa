package storage

import (
	"bytes"
	"cmp"
	"container/heap"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/background"
)

// Get returns a key's record in storage encoding, after waiting until it is on disk. It
// must not be changed. Errors are ErrNotFound, ErrCorrupt or Pebble's.
func (s *Store) Get(namespace, vnode uint32, key []byte) ([]byte, error) {
	return s.read(namespace, vnode, key, false)
}

// Header is Get where only the record's header is wanted. The payload may be left out.
func (s *Store) Header(namespace, vnode uint32, key []byte) ([]byte, error) {
	return s.read(namespace, vnode, key, true)
}

func (s *Store) read(namespace, vnode uint32, key []byte, headerOnly bool) ([]byte, error) {
	var scratch [128]byte
	k := newStoreKey(appendRecordKey(scratch[:0], namespace, vnode, key))
	st := s.latches.at(k)
	value, unsynced := s.cached(st, k, headerOnly)
	var err error
	if value != nil {
		s.reads.cached.Add(1)
	} else {
		s.reads.stored.Add(1)
		before := st.seq.Load()
		var complete bool
		value, complete, err = s.getHeader(k.bytes, headerOnly)
		if err != nil && !errors.Is(err, ErrNotFound) {
			return nil, err
		}
		if err == nil {
			s.cacheRead(st, k, value, before, headerOnly, complete)
		}
		// A record is visible before it is synced. Its commit was registered before it
		// became visible, so looking for the commit after the read cannot miss it.
		unsynced = st.unsynced[k.slot()].Load()
	}
	if unsynced != nil && !mutant.On("reply-before-sync") {
		if err := unsynced.wait(); err != nil {
			return nil, err
		}
	}
	// A commit that failed was taken off the register after the store had ended.
	if failed := s.failure(); failed != nil {
		return nil, failed
	}
	return value, err
}

// Cached returns a key's record, which must not be changed, if that is in the cache and on
// disk, or nil. It never waits.
func (s *Store) Cached(namespace, vnode uint32, key []byte) []byte {
	return s.readCached(namespace, vnode, key, false)
}

// CachedHeader is Cached where only the record's header is wanted. The payload may be left out.
func (s *Store) CachedHeader(namespace, vnode uint32, key []byte) []byte {
	return s.readCached(namespace, vnode, key, true)
}

func (s *Store) readCached(namespace, vnode uint32, key []byte, headerOnly bool) []byte {
	var scratch [128]byte
	k := newStoreKey(appendRecordKey(scratch[:0], namespace, vnode, key))
	rec, unsynced := s.cached(s.latches.at(k), k, headerOnly)
	if rec == nil || unsynced != nil || s.failure() != nil {
		return nil
	}
	s.reads.cached.Add(1)
	return rec
}

// Peek returns the header of a key's record without waiting until it is on disk. So it must not be part
// of any reply. Errors are those of Get.
func (s *Store) Peek(namespace, vnode uint32, key []byte) (record.Record, error) {
	var scratch [128]byte
	b, _, err := s.getHeader(appendRecordKey(scratch[:0], namespace, vnode, key), true)
	if err != nil {
		return record.Record{}, err
	}
	rec, err := record.Decode(b)
	if err != nil {
		return record.Record{}, fmt.Errorf("%w: record of key %q: %w", ErrCorrupt, key, err)
	}
	return rec.Header(), nil
}

// Reads returns how many reads of a key were answered from the cache of records, and how
// many from the store.
func (s *Store) Reads() (cached, stored uint64) { return s.reads.cached.Load(), s.reads.stored.Load() }

// cached returns a record from the cache, and the commit that must be on disk before the record may be
// part of a reply. It returns nothing while a writer holds the latch, since that may wait for the disk.
func (s *Store) cached(st *stripe, k storeKey, headerOnly bool) ([]byte, *Commit) {
	if !st.mu.TryLock() {
		return nil, nil
	}
	defer st.mu.Unlock()
	var encoded []byte
	if headerOnly {
		encoded = st.mu.records.headers.get(k)
	}
	if encoded == nil {
		if rec := st.mu.records.get(k.bytes); rec != nil {
			encoded = rec.encoded
		}
	}
	if encoded == nil || !s.latches.cacheable(k.bytes) {
		return nil, nil
	}
	return encoded, st.unsynced[k.slot()].Load()
}

// cacheRead caches what was read of a key, unless its stripe's seq has changed since it was before. If the
// key has gathered blind merges, its entry becomes exact.
func (s *Store) cacheRead(st *stripe, k storeKey, value []byte, before uint64, headerOnly, complete bool) {
	if before%2 != 0 || len(k.bytes) > maxCachedKeyBytes || !st.mu.TryLock() {
		return
	}
	defer st.mu.Unlock()
	if st.seq.Load() != before || !s.latches.cacheable(k.bytes) {
		return
	}
	rec, err := record.Decode(value)
	if err != nil {
		return
	}
	if enough := st.mu.records.setHeader(k, rec) && headerOnly; complete && !enough {
		st.cacheRead(k.bytes, rec, value, st.mu.records.hasRoom(k.bytes, value) || s.latches.doorkeeper.note(k.hash) > 1)
	}
}

// iteratorBytes is about what an iterator takes, with the block of a table that it keeps in memory
// even if the cache has no space for it.
const iteratorBytes = 32 << 10

// scanLimit returns how many vnodes all scans together may read at a time, with an iterator for each:
// as many as take up to the size of the cache. Otherwise some dozens of scans at once, of 256 vnodes
// each, would take hundreds of MiB.
func (c *Config) scanLimit() int64 { return max(c.CacheBytes/iteratorBytes, 256) }

// Scan visits the records of some vnodes of a namespace with keys in [start, end),
// tombstones included, in key order over all of them, until visit returns false.
// An empty end means no end. All are of one moment, and on disk before the first
// is visited. The slices are valid during the visit only. It waits while other scans read too
// many vnodes.
func (s *Store) Scan(namespace uint32, vnodes []uint32, start, end []byte, visit func(vnode uint32, key, rec []byte) bool) error {
	if len(vnodes) == 0 {
		return nil
	}
	weight := min(int64(len(vnodes)), s.cfg.scanLimit())
	if err := s.scans.Acquire(context.Background(), weight); err != nil {
		return err // only the context could end it
	}
	defer s.scans.Release(weight)
	moment, err := s.Snapshot()
	if err != nil {
		return err
	}
	defer moment.Close()
	return moment.Scan(namespace, vnodes, start, end, visit)
}

// Snapshot is the store as it was at one moment. It keeps on disk what was removed since, and
// is not safe for concurrent use.
type Snapshot struct {
	engine *engine
	base   *pebble.Iterator
	task   background.Task
}

// Snapshot returns the store as it is, once all of that is on disk. Close must be called.
func (s *Store) Snapshot() (*Snapshot, error) {
	base, err := s.db.NewIter(&pebble.IterOptions{})
	if err != nil {
		return nil, readError(err)
	}
	if err := s.waitInflight(); err != nil {
		base.Close()
		return nil, err
	}
	return &Snapshot{&s.engine, base, s.cfg.Background.Begin()}, nil
}

// Close ends the use of a snapshot.
func (s *Snapshot) Close() {
	s.task.End()
	s.base.Close() // errors were seen when it was used
}

// Scan is Store.Scan at the moment of the snapshot.
func (s *Snapshot) Scan(namespace uint32, vnodes []uint32, start, end []byte, visit func(vnode uint32, key, rec []byte) bool) error {
	m := &vnodeMerger{base: s.base}
	defer m.close()
	for _, v := range vnodes {
		if err := m.add(namespace, v, start, end); err != nil {
			return s.engine.valueError(err)
		}
		s.task.Step(blockBytes) // hundreds of seeks take as long as the rest of a page
	}
	return s.engine.valueError(m.visit(&s.task, visit))
}

// ScanVnodes is Scan in the order of vnodes, and of keys within each, which is cheaper
// where many are visited.
func (s *Snapshot) ScanVnodes(namespace uint32, vnodes []uint32, start, end []byte, visit func(vnode uint32, key, rec []byte) bool) error {
	more := true
	for i := 0; i < len(vnodes) && more; i++ {
		err := s.Scan(namespace, vnodes[i:i+1], start, end, func(vnode uint32, key, rec []byte) bool {
			more = visit(vnode, key, rec)
			return more
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// visit visits what is left, in key order, until f returns false.
func (m *vnodeMerger) visit(task *background.Task, f func(vnode uint32, key, rec []byte) bool) error {
	for m.Len() > 0 {
		c := m.cursors[0]
		if c.iter == nil {
			if found, err := c.open(m.base, c.from); !found { // it finds the same key: all iterators are of one moment
				return cmp.Or(err, ErrCorrupt)
			}
		}
		value, err := c.iter.ValueAndErr()
		if err != nil {
			return err
		}
		if task.Step(len(value)); !f(c.vnode, c.key, value) {
			return nil
		}
		if c.at(c.iter.Next()) {
			if m.Len() > 1 && c.atLargeValue() {
				c.park()
			}
			heap.Fix(m, 0)
			continue
		}
		heap.Pop(m)
		if err := cmp.Or(c.iter.Error(), c.iter.Close()); err != nil {
			return err
		}
	}
	return nil
}

// cursor is a place in one vnode.
//
// An iterator keeps a block of each level in memory, and a block is at least as large as a value. With values of 1 MiB, the iterators
// of 256 vnodes would take more memory than a node needs for everything else. So a cursor with large blocks is parked: it has no
// iterator until its key is the next one.
type cursor struct {
	vnode uint32
	iter  *pebble.Iterator
	key   []byte
	// from is where a parked cursor continues, and upper is where its range ends.
	from, upper []byte
}

// A cursor is parked at a value above parkedValueBytes, or if it had to load more than parkedBlockBytes, as stored, to find its key.
const (
	parkedValueBytes = 2 * iteratorBytes
	parkedBlockBytes = 4 * iteratorBytes
)

// open gives the cursor an iterator at the first key from lower on, and reports whether there is such a key.
func (c *cursor) open(base *pebble.Iterator, lower []byte) (bool, error) {
	it, err := base.Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{LowerBound: lower, UpperBound: c.upper}})
	if err != nil {
		return false, err
	}
	if !it.First() {
		return false, cmp.Or(it.Error(), it.Close())
	}
	c.iter = it
	return c.at(true), nil
}

func (c *cursor) at(valid bool) bool {
	if valid {
		c.key = c.iter.Key()[placeKeyLen:]
	}
	return valid
}

func (c *cursor) atLargeValue() bool {
	value := c.iter.LazyValue()
	return value.Len() > parkedValueBytes
}

func (c *cursor) park() {
	c.from = bytes.Clone(c.iter.Key())
	c.iter.Close() // an iterator that is at a key has no error
	c.iter, c.key = nil, c.from[placeKeyLen:]
}

// vnodeMerger visits the records of several vnodes in key order. It is a heap of cursors, the smallest
// key first.
type vnodeMerger struct {
	base    *pebble.Iterator
	cursors []*cursor
}

func (m *vnodeMerger) add(namespace, vnode uint32, start, end []byte) error {
	lower, upper := recordRange(Place{namespace, vnode}, start, end)
	if len(end) > 0 && bytes.Compare(lower, upper) >= 0 {
		return nil
	}
	c := &cursor{vnode: vnode, upper: upper}
	if found, err := c.open(m.base, lower); !found {
		return err
	}
	if m.Len() > 0 && (c.atLargeValue() || c.iter.Stats().InternalStats.BlockBytes > parkedBlockBytes) {
		c.park()
	}
	heap.Push(m, c)
	return nil
}

func (m *vnodeMerger) close() {
	for _, c := range m.cursors {
		if c.iter != nil {
			c.iter.Close() // errors were seen when the iterator was used
		}
	}
}

func (m *vnodeMerger) Len() int { return len(m.cursors) }
func (m *vnodeMerger) Less(i, j int) bool {
	return bytes.Compare(m.cursors[i].key, m.cursors[j].key) < 0
}
func (m *vnodeMerger) Swap(i, j int) { m.cursors[i], m.cursors[j] = m.cursors[j], m.cursors[i] }
func (m *vnodeMerger) Push(x any)    { m.cursors = append(m.cursors, x.(*cursor)) }
func (m *vnodeMerger) Pop() any {
	last := m.cursors[len(m.cursors)-1]
	m.cursors = m.cursors[:len(m.cursors)-1]
	return last
}
