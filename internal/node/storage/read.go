package storage

import (
	"bytes"
	"container/heap"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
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
	s.latches.unread.read(namespace)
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
		if err == nil || s.Census.counts(Place{namespace, vnode}, key) {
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
	if err == nil && s.RangeTombstones(Place{namespace, vnode}).Deletes(key, value) {
		return nil, ErrNotFound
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
	s.latches.unread.read(namespace)
	rec, unsynced := s.cached(s.latches.at(k), k, headerOnly)
	if rec == nil || unsynced != nil || s.failure() != nil || s.RangeTombstones(Place{namespace, vnode}).Deletes(key, rec) {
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

// Scanned returns how many records scans have visited. Those of background jobs that read whole places do not count.
func (s *Store) Scanned() uint64 { return s.scanned.Load() }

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
// key has gathered blind merges, its entry becomes exact. The value is nil if there is no record.
func (s *Store) cacheRead(st *stripe, k storeKey, value []byte, before uint64, headerOnly, complete bool) {
	if before%2 != 0 || len(k.bytes) > maxCachedKeyBytes || !st.mu.TryLock() {
		return
	}
	defer st.mu.Unlock()
	if st.seq.Load() != before || !s.latches.cacheable(k.bytes) {
		return
	}
	if value == nil {
		st.cacheVersion(k.bytes, noRecord)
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
	return s.ScanFew(namespace, vnodes, start, end, len(vnodes), visit)
}

// ScanFew is Scan for a caller that expects to visit only some records. It may visit more.
func (s *Store) ScanFew(namespace uint32, vnodes []uint32, start, end []byte, expected int, visit func(vnode uint32, key, rec []byte) bool) error {
	return s.scanFew(s.Snapshot, namespace, vnodes, start, end, expected, visit)
}

func (s *Store) scanFew(open func() (*Snapshot, error), namespace uint32, vnodes []uint32, start, end []byte, expected int, visit func(vnode uint32, key, rec []byte) bool) error {
	if len(vnodes) == 0 {
		return nil
	}
	weight := min(int64(len(vnodes)), s.cfg.scanLimit())
	if err := s.scans.Acquire(context.Background(), weight); err != nil {
		return err // only the context could end it
	}
	defer s.scans.Release(weight)
	moment, err := open()
	if err != nil {
		return err
	}
	defer moment.Close()
	return moment.scan(namespace, vnodes, start, end, expected, visit)
}

// Range is a range of the keys of one place. An empty End means no end.
type Range struct {
	Place
	Start, End []byte
	Reverse    bool
	// Unsynced is for records that are durable elsewhere. They may be visited before they are on this disk.
	Unsynced bool
}

// ScanRange is Scan for one vnode, in either direction.
func (s *Store) ScanRange(r Range, visit func(key, rec []byte) bool) error {
	lower, upper := recordRange(r.Place, r.Start, r.End)
	if bytes.Compare(lower, upper) >= 0 {
		return nil
	}
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return readError(err)
	}
	defer it.Close()
	if !r.Unsynced {
		if err := s.waitInflight(); err != nil {
			return err
		}
	}
	return s.walk(it, r.Reverse, skipCleared(s.RangeTombstones(r.Place), visit))
}

// walk visits the records of an iterator over one place, until visit returns false.
func (s *Store) walk(it *pebble.Iterator, reverse bool, visit func(key, rec []byte) bool) error {
	first, next := (*pebble.Iterator).First, (*pebble.Iterator).Next
	if reverse {
		first, next = (*pebble.Iterator).Last, (*pebble.Iterator).Prev
	}
	visited := uint64(0)
	defer func() { s.scanned.Add(visited) }()
	for valid := first(it); valid; valid = next(it) {
		visited++
		if value, err := valueAt(it); err != nil || !visit(it.Key()[placeKeyLen:], value) {
			return s.valueError(err)
		}
	}
	return s.valueError(it.Error())
}

// Seek visits the records of some keys, which are in order, until visit returns false. It is for many keys:
// it has one iterator, and leaves the cache of records alone. Records may be visited before they are on this disk.
func (s *Store) Seek(p Place, keys [][]byte, visit func(key, rec []byte) bool) error {
	if len(keys) == 0 {
		return nil
	}
	lower, upper := recordRange(p, keys[0], append(slices.Clip(keys[len(keys)-1]), 0))
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return readError(err)
	}
	defer it.Close()
	visit = skipCleared(s.RangeTombstones(p), visit)
	var sought []byte
	for _, key := range keys {
		sought = appendRecordKey(sought[:0], p.Namespace, p.Vnode, key)
		if !it.SeekPrefixGE(sought) { // the prefix of a key is the whole key, so this uses the filters
			if err := it.Error(); err != nil {
				return s.valueError(err)
			}
			continue
		}
		if value, err := valueAt(it); err != nil || !visit(key, value) {
			return s.valueError(err)
		}
	}
	return nil
}

// Snapshot is the store as it was at one moment. It keeps on disk what was removed since, and
// is not safe for concurrent use.
type Snapshot struct {
	engine *engine
	base   *pebble.Iterator
	task   background.Task
	// overlay is that of an Image.
	overlay overlay
	// tombstones returns the range tombstones of a place.
	tombstones func(Place) partition.RangeTombstones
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
	return &Snapshot{engine: &s.engine, base: base, tombstones: s.RangeTombstones, task: s.cfg.Background.Begin()}, nil
}

// Close ends the use of a snapshot.
func (s *Snapshot) Close() {
	s.task.End()
	s.base.Close() // errors were seen when it was used
}

// Scan is Store.Scan at the moment of the snapshot.
func (s *Snapshot) Scan(namespace uint32, vnodes []uint32, start, end []byte, visit func(vnode uint32, key, rec []byte) bool) error {
	return s.scan(namespace, vnodes, start, end, len(vnodes), visit)
}

func (s *Snapshot) scan(namespace uint32, vnodes []uint32, start, end []byte, expected int, visit func(vnode uint32, key, rec []byte) bool) error {
	if len(vnodes) == 0 {
		return nil
	}
	m, err := newMerger(s.base, namespace, vnodes, expected)
	if err != nil {
		return readError(err)
	}
	defer m.close()
	for _, v := range vnodes {
		if err := m.add(namespace, v, start, end); err != nil {
			return s.engine.valueError(err)
		}
		s.task.Step(blockBytes / 4) // hundreds of seeks take as long as the rest of a page
	}
	heap.Init(m)
	defer func() { s.engine.scanned.Add(m.visited) }()
	if len(s.overlay) == 0 {
		return s.engine.valueError(m.visit(&s.task, s.skipCleared(namespace, vnodes, visit)))
	}
	overlaid := s.overlay.merger(vnodes, start, end, false, visit)
	return overlaid.end(s.engine.valueError(m.visit(&s.task, s.skipCleared(namespace, vnodes, overlaid.visit))))
}

// skipCleared wraps the visitor of the records of some vnodes. Each vnode has its own range tombstones.
func (s *Snapshot) skipCleared(namespace uint32, vnodes []uint32, visit func(vnode uint32, key, rec []byte) bool) func(vnode uint32, key, rec []byte) bool {
	byVnode := map[uint32]partition.RangeTombstones{}
	for _, v := range vnodes {
		if all := s.tombstones(Place{namespace, v}); all != nil {
			byVnode[v] = all
		}
	}
	if len(byVnode) == 0 {
		return visit
	}
	return func(vnode uint32, key, rec []byte) bool {
		return byVnode[vnode].Deletes(key, rec) || visit(vnode, key, rec)
	}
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
