package storage

import (
	"iter"
	"math/bits"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/background"
)

// stripes is the number of latches. A key's latch is that of its stripe.
const stripes = 256

// slots is how many groups of keys each stripe has: enough that two keys which are written at the same time are rarely
// in one.
const slots = 256

// maxCachedKeyBytes bounds the keys whose versions are cached, and so the
// cache's memory.
const maxCachedKeyBytes = 256

// blindLimit is how many merges a key gathers before a write reads it instead.
const blindLimit = 8

// entry is what is known of a key's stored version.
//
// A record whose key has an exact entry with a lower version is written as a plain Set, which is
// cheaper to read than a Merge. So an exact entry must be right. It is made by a Set, by a Merge over
// an exact entry, or by a read with the latch held; never by a blind Merge. Say version 10 is stored
// and version 5 is merged blindly. An entry that said 5 would let version 7 replace 10 with a Set. A
// blind entry only counts merges and says nothing about the version. Most writes need no entry to be
// Sets: they are later than everything that their key can have.
type entry struct {
	version record.Version
	exact   bool
	blind   uint8
}

// noRecord is the entry of a key that has no record.
var noRecord = entry{exact: true}

// stripe is a latch with what it guards.
type stripe struct {
	// seq is odd while a writer holds the latch, and changes with every write, ingest, wipe and cut.
	// A read during which it was even and did not change happened as if under the latch. Any other
	// read may have returned an older record than a writer has just stored, and must not be cached.
	seq atomic.Uint64
	// unsynced holds each slot's newest commit, or nil if that is on disk. Then all earlier ones are, too, since
	// the log is synced in order. So a reader of a key waits for the commit in its slot, which may be that of another
	// key. It is changed by writers that hold the latch, and cleared without it.
	unsynced [slots]atomic.Pointer[Commit]
	synced   syncedTimes
	mu       struct {
		sync.Mutex
		// No version that the store has of a key is later than both floor and the newest of the key's
		// slot. So a later record supersedes what is stored of its key, known or not.
		newest [slots]hlc.Timestamp
		floor  hlc.Timestamp
		// ballots is nil until a conditional namespace is used: see ballots.go.
		ballots *[slots]record.Version
		// records and versions say what is known of keys. No key is in both, so that one change cannot
		// leave the other behind.
		records  recordCache
		versions clockCache[entry]
		// maxVersions is the limit of versions.
		maxVersions int
	}
}

// storeKey is a key of the store with its hash, which says where the key's latch is and what belongs to it.
type storeKey struct {
	bytes []byte
	hash  uint64
}

func newStoreKey(key []byte) storeKey { return storeKey{key, xxhash.Sum64(key)} }

func (k storeKey) stripe() int { return int(k.hash % stripes) }
func (k storeKey) slot() int   { return int(k.hash / stripes % slots) }

// latches is the version cache and the latches in one.
type latches struct {
	stripes [stripes]stripe
	// doorkeeper admits records to a cache that is full.
	doorkeeper doorkeeper
	unread     unreadWrites
	// background counts the passes over many keys, after a vnode has arrived or left.
	background *background.Tasks
	// off lists the key ranges whose entries must not be relied on, nor any be made.
	off atomic.Pointer[[]keyRange]
	// offMu serializes changes of off.
	offMu sync.Mutex
}

type keyRange struct{ lower, upper string }

// rangeOf returns the range of a place's records.
func rangeOf(p Place) keyRange {
	lower, upper := recordRange(p, nil, nil)
	return keyRange{string(lower), string(upper)}
}

func (r keyRange) contains(key string) bool { return key >= r.lower && key < r.upper }

// known returns what is known of a key's version.
// REQUIRES: the latch is held.
func (s *stripe) known(key []byte) entry {
	if r := s.mu.records.get(key); r != nil {
		return entry{version: r.version, exact: true}
	}
	if e := s.mu.versions.get(key); e != nil {
		return *e
	}
	return entry{}
}

// isCached reports whether one of the caches has a key.
// REQUIRES: the latch is held.
func (s *stripe) isCached(key []byte) bool { return s.known(key) != entry{} }

// cacheVersion replaces what is known of a key by an entry.
// REQUIRES: the latch is held.
func (s *stripe) cacheVersion(key []byte, e entry) {
	s.mu.records.remove(key)
	s.setVersion(key, e)
}

func (s *stripe) setVersion(key []byte, e entry) {
	if old := s.mu.versions.get(key); old != nil {
		*old = e
		return
	}
	if len(s.mu.versions.slots) >= s.mu.maxVersions {
		s.mu.versions.evict()
	}
	s.mu.versions.add(key, e)
}

// cacheWrite notes that a record replaces what was stored. The record is cached if the previous one was, since the key is then
// read often, and if there is space, since clients tend to read what was written lately.
// REQUIRES: the latch is held.
func (s *stripe) cacheWrite(key []byte, rec record.Record, encoded []byte) {
	c := &s.mu.records
	old := c.get(key)
	if c.takes(key, rec, encoded) && (old != nil || c.size()+cachedSize(key, encoded) <= c.limit) {
		s.keep(key, old, cachedRecord{rec.Version, slices.Clone(encoded)}) // it may be part of a larger frame
		return
	}
	if old != nil {
		c.remove(key)
	}
	s.setVersion(key, entry{version: rec.Version, exact: true})
}

// cacheRead notes what a read has found. The record itself is cached only if it is admitted.
// REQUIRES: the latch is held.
func (s *stripe) cacheRead(key []byte, rec record.Record, encoded []byte, admitted bool) {
	if admitted && s.mu.records.takes(key, rec, encoded) {
		s.keep(key, s.mu.records.get(key), cachedRecord{rec.Version, encoded})
	} else if e := s.mu.versions.get(key); e != nil {
		*e = entry{version: rec.Version, exact: true}
	}
}

// keep caches a record in place of old, which is nil if the cache does not have the key.
func (s *stripe) keep(key []byte, old *cachedRecord, r cachedRecord) {
	if old == nil {
		s.mu.versions.remove(key)
	}
	s.mu.records.set(key, old, r)
}

// drop forgets what is known of a key.
// REQUIRES: the latch is held.
func (s *stripe) drop(key []byte) {
	s.mu.versions.remove(key)
	s.mu.records.remove(key)
	s.mu.records.headers.remove(newStoreKey(key))
}

// raise notes that the store may have records of times up to t, of any key.
func (l *latches) raise(t hlc.Timestamp) {
	for i := range l.stripes {
		st := &l.stripes[i]
		st.mu.Lock()
		st.mu.floor = max(st.mu.floor, t)
		st.mu.Unlock()
	}
}

// isLatest reports whether a time is known to be later than that of a key's record.
// REQUIRES: the latch is held.
func (s *stripe) isLatest(key storeKey, t hlc.Timestamp) bool {
	return t > max(s.mu.newest[key.slot()], s.mu.floor)
}

// raise notes that a record of a key is stored, and reports whether it is later than all
// before it.
// REQUIRES: the latch is held.
func (s *stripe) raise(key storeKey, t hlc.Timestamp) bool {
	newest := &s.mu.newest[key.slot()]
	later := s.isLatest(key, t)
	*newest = max(*newest, t)
	return later
}

func newLatches(entries int, recordBytes int64) *latches {
	l := &latches{doorkeeper: make(doorkeeper, recordBytes/usualRecordBytes+1)}
	l.off.Store(&[]keyRange{})
	for i := range l.stripes {
		s := &l.stripes[i]
		s.mu.versions, s.mu.maxVersions = newClockCache[entry](), max(1, entries/stripes)
		s.mu.records = newRecordCache(recordBytes / stripes)
	}
	return l
}

func stripeOf(key []byte) int { return newStoreKey(key).stripe() }

func (l *latches) at(key storeKey) *stripe { return &l.stripes[key.stripe()] }

func (l *latches) of(key []byte) *stripe { return l.at(newStoreKey(key)) }

// cacheable reports whether a key's version may be kept.
func (l *latches) cacheable(key []byte) bool {
	return len(key) <= maxCachedKeyBytes && !l.suspended(key)
}

// suspended reports whether a key lies in a range that is kept out of the cache.
func (l *latches) suspended(key []byte) bool {
	return slices.ContainsFunc(*l.off.Load(), func(r keyRange) bool { return r.contains(string(key)) })
}

// suspension keeps the versions of some ranges out of the cache.
type suspension struct {
	latches *latches
	ranges  []keyRange // ascending
}

// suspend keeps the versions of some ranges out of the cache until resume or
// resumeKeys is called. On return every writer has noticed: none relies on an entry of
// theirs, and a writer of one of the keys removes its entry, which is no longer exact.
// REQUIRES: the ranges do not overlap.
func (l *latches) suspend(ranges ...keyRange) *suspension {
	ranges = slices.Clone(ranges)
	slices.SortFunc(ranges, func(a, b keyRange) int { return strings.Compare(a.lower, b.lower) })
	l.offMu.Lock()
	next := append(slices.Clone(*l.off.Load()), ranges...)
	l.off.Store(&next)
	l.offMu.Unlock()
	for i := range l.stripes { // a writer that has not noticed holds a latch
		st := &l.stripes[i]
		st.mu.Lock()
		st.seq.Add(2) // reads that have begun may return what was there before
		st.mu.Unlock()
	}
	return &suspension{l, ranges}
}

// resume ends a suspension after which no entry of the ranges is valid. It looks
// through the whole cache, for all the ranges at once.
func (s *suspension) resume() {
	s.latches.purge(s.ranges...)
	s.end()
}

// resumeKeys ends a suspension in which, apart from what writers did, only some keys' records may
// have changed.
func (s *suspension) resumeKeys(keys iter.Seq[[]byte]) {
	task := s.latches.background.Begin()
	defer task.End()
	for k := range keys {
		task.Step(len(k))
		st := s.latches.of(k)
		st.mu.Lock()
		st.drop(k)
		st.seq.Add(2)
		st.mu.Unlock()
	}
	s.end()
}

func (s *suspension) end() {
	l := s.latches
	l.offMu.Lock()
	defer l.offMu.Unlock()
	rest := slices.Clone(*l.off.Load())
	for _, r := range s.ranges {
		i := slices.Index(rest, r) // another suspension may be of the same range
		rest = slices.Delete(rest, i, i+1)
	}
	l.off.Store(&rest)
}

// purge removes the entries of some ranges, taking every latch once.
// REQUIRES: the ranges are ascending and do not overlap.
func (l *latches) purge(ranges ...keyRange) {
	task := l.background.Begin()
	defer task.End()
	generations, all := generationsOf(ranges)
	for i := range l.stripes {
		s := &l.stripes[i]
		s.mu.Lock()
		s.mu.records.headers.forget(&generations, all)
		keys := append(s.mu.versions.keys(), s.mu.records.keys()...)
		for _, k := range keys {
			at := sort.Search(len(ranges), func(i int) bool { return ranges[i].lower > k })
			if at > 0 && ranges[at-1].contains(k) {
				s.drop([]byte(k))
			}
		}
		s.seq.Add(2) // reads that have begun may return what was there before
		s.mu.Unlock()
		task.Step(len(keys) * cachedOverhead)
	}
}

// stripeSet is a set of stripes; a writer takes their latches in ascending order.
type stripeSet [stripes / 64]uint64

func (s *stripeSet) add(i int) { s[i/64] |= 1 << (i % 64) }

// all yields the stripes in ascending order.
func (s *stripeSet) all(yield func(int) bool) {
	for w, word := range s {
		for ; word != 0; word &= word - 1 {
			if !yield(64*w + bits.TrailingZeros64(word)) {
				return
			}
		}
	}
}

func (l *latches) lock(set *stripeSet) {
	for i := range set.all {
		l.stripes[i].mu.Lock()
		l.stripes[i].seq.Add(1)
	}
}

func (l *latches) unlock(set *stripeSet) {
	for i := range set.all {
		l.stripes[i].seq.Add(1)
		l.stripes[i].mu.Unlock()
	}
}
