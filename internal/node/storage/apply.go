package storage

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Write is a record that is to be stored.
type Write struct {
	Namespace, Vnode uint32
	Key              []byte
	// Record is the encoded record. Decoded is what record.Decode returns for it; Apply decodes it where
	// the caller has not.
	Record  []byte
	Decoded record.Record
	// Repair is set if another replica holds the record, or the value whose expiry it changes. Apply does
	// not store it if the garbage collection has removed it here.
	Repair bool
	// FirstHand is set for a client's put or delete that its coordinator sends, and may send again with a later
	// version: see Overtaken.
	FirstHand bool
	// Site is that of this cluster if the record comes from a linked one. A later write of this site counts as having overtaken it.
	Site uint8
	// Bulk is set for one of many records, as of an import or a restore. Only its header is cached: more would
	// take a third of the time, and replace keys that are in use.
	Bulk bool
	// ReadAt is when a repair's record was read, by the reader's clock; 0 is now. Certificate is the
	// greatest certificate that the reader knew before it read.
	ReadAt, Certificate hlc.Timestamp
	// Rows are set if the namespace has a log of changes. They are stored in the commit of the record, even if that loses the join.
	// With IfNew they are stored only if the record wins.
	Rows  []changelog.Row
	IfNew bool
	// IsRound is set for an open head whose only row is that of the head itself, at its ballot. Readers of the log get partition.LogRows
	// in its place. The log must keep rounds, and IfNew must not be set.
	IsRound bool
	// NoBallot is set for a row of a partition. The rounds of its head have decided it, so no promise applies.
	NoBallot bool
	// Reclaims lets a disk that is nearly full admit the record like a tombstone.
	Reclaims bool
	// Pending says whether the key is listed among the PendingKeys.
	Pending PendingRule
	// If looked is set, stored is the version that the key had before, or zero for one that is known to be lower.
	looked bool
	stored record.Version
	// entry and stub are those of rounds.go, or nil.
	entry, stub []byte
}

// storedBytes returns the value that Pebble gets.
func (w *Write) storedBytes() []byte {
	if w.stub != nil {
		return w.stub
	}
	return w.Record
}

// Place returns where the record belongs.
func (w *Write) Place() Place { return Place{w.Namespace, w.Vnode} }

// Commit is a batch that has been applied. The caller of Apply must call Wait.
type Commit struct {
	store *Store
	batch *pebble.Batch
	keys  []storeKey
	// repeated is nil until addedVersion needs it.
	repeated map[string]*record.Version
	// counted has the records of the batch that LiveSizes or Censuses have counted.
	counted map[string]outline
	// seeker is nil unless apply reads the records that many rows replace.
	seeker *pebble.Iterator
	// applied is set when the batch has something to sync.
	applied bool
	// refused are the writes that were not stored because of a greater ballot.
	refused   []Refusal
	overtaken []Overtaken
	// newest is the latest time of its records.
	newest hlc.Timestamp
	// behind are the commits with newer records of some of the keys, so that this one left its own out.
	behind []*Commit
	// followed are its rows that somebody waits for.
	followed []followedRow
	// rowsAfter are keys and values for a planted bug.
	rowsAfter [][2][]byte
	done      chan struct{}
	err       error
	begun     time.Time
}

// Apply joins records into the store and adds hints, as one commit. On return the records are visible, but a
// caller must not tell others about them before Commit.Wait. Apply does not write records that are known to be
// older than the stored ones, nor repairs that the garbage collection has removed here. Errors are ErrDiskFull (see
// Disk.Admits), ErrCorrupt for a record that does not decode (then nothing is applied), the error that Config.Fatal
// was called with, or one of Pebble. Apply does not keep the slice of writes.
func (s *Store) Apply(writes []Write, hints []Hint) (*Commit, error) {
	if err := s.failure(); err != nil {
		return nil, err
	}
	if err := s.Disk.Admits(writes, hints); err != nil {
		return nil, err
	}
	// A promise takes effect once the applies that began before it have ended.
	defer s.GC.applies.enter().leave()
	size := 0
	for i := range writes {
		size += placeKeyLen + len(writes[i].Key)
	}
	keys, buf := make([]storeKey, len(writes)), make([]byte, 0, size)
	newest := hlc.Timestamp(0)
	var set stripeSet
	hasRows := false
	for i := range writes {
		w := &writes[i]
		if w.Decoded.Kind == 0 {
			var err error
			if w.Decoded, err = record.Decode(w.Record); err != nil {
				return nil, fmt.Errorf("%w: record of key %q: %w", ErrCorrupt, w.Key, err)
			}
		}
		if w.NoBallot && partition.IsTombstonesKey(w.Key) {
			if err := s.raiseRangeTombstones(w.Place(), w.Decoded.Payload); err != nil {
				return nil, err
			}
		}
		if w.IsRound {
			s.Logs.Open(w.Namespace).encodeRound(w)
		}
		hasRows = hasRows || w.NoBallot
		newest = max(newest, w.Decoded.Version.Time)
		buf = appendRecordKey(buf[len(buf):], w.Namespace, w.Vnode, w.Key)
		keys[i] = newStoreKey(buf)
		set.add(keys[i].stripe())
	}
	if err := s.reserveFor(newest); err != nil {
		return nil, err
	}
	// Pebble reuses only small batches. A large one that grows by doubling is copied into fresh memory again and again.
	records, others := commitBytes(writes, hints)
	batchBytes := records + others
	batchBytes += batchBytes / 64 // for the headers of rows
	c := &Commit{store: s, batch: s.db.NewBatchWithSize(batchBytes), keys: keys, newest: newest, done: make(chan struct{}), begun: time.Now()}
	if batchBytes >= hugeBytes { // Pebble would replace the buffer by one of a power of two if the first entry were large
		_ = c.batch.LogData(nil, nil) // it cannot fail
	}
	if others > 0 { // the caller has paced the records
		s.Disk.pacer.charge(others, c.begun)
	}
	for _, h := range hints {
		if err := c.batch.Set(hintKey(h.Target, h.Seq), encodeHint(h), nil); err != nil {
			return nil, errors.Join(err, c.batch.Close())
		}
	}
	if hasRows {
		s.Census.changing.RLock()
		defer s.Census.changing.RUnlock()
	}
	if err := s.apply(c, &set, writes); err != nil {
		c.err = err
		s.end(c)
		close(c.done)
		return nil, err
	}
	return c, nil
}

// commitBytes returns about how much of a memtable the records of a commit take, and how much its rows and hints.
func commitBytes(writes []Write, hints []Hint) (records, others int) {
	for i := range writes {
		w := &writes[i]
		records += memTableOverhead + len(w.Key) + len(w.storedBytes())
		if w.IsRound {
			others += memTableOverhead + rowKeyLen + len(w.Key) + len(w.entry)
			continue
		}
		for j := range w.Rows {
			row := &w.Rows[j]
			others += memTableOverhead + rowKeyLen + len(row.Key) + len(row.Note) + len(row.Record.Payload)
		}
	}
	for i := range hints {
		others += memTableOverhead + len(hints[i].Key) + len(hints[i].Record)
	}
	return records, others
}

// apply decides how to write each record, and makes them visible. The latches of all keys are held meanwhile.
func (s *Store) apply(c *Commit, set *stripeSet, writes []Write) error {
	s.latches.lock(set)
	defer s.latches.unlock(set)
	defer c.closeSeeker()
	// They are counted once they are visible, and before Apply ends. So a promise, which waits for the applies
	// before it, counts all of them.
	var late []*gcEntry
	defer func() {
		for _, l := range late {
			l.lateJoins.Add(1)
		}
	}()
	for i := range writes { // before the batch raises the times that say so
		w := &writes[i]
		w.stored, w.looked = record.Version{}, w.Site != 0 && s.latches.at(c.keys[i]).isLatest(c.keys[i], w.Decoded.Version.Time)
	}
	changed := make([]bool, len(writes))
	underLock := slices.ContainsFunc(writes, writesLock)
	for i := range writes {
		w := &writes[i]
		if highest, ok := s.latches.at(c.keys[i]).accept(c.keys[i], w); !ok {
			c.refused = append(c.refused, Refusal{i, highest})
			continue
		}
		if w.NoBallot && s.RangeTombstones(w.Place()).Deletes(w.Key, w.Record) {
			continue
		}
		if w.Repair && s.collected(c, c.keys[i], w) {
			continue
		}
		if w.FirstHand || w.Site != 0 {
			if by := s.overtakenBy(c, c.keys[i], w); by != 0 {
				c.overtaken = append(c.overtaken, Overtaken{i, by})
			}
		}
		was, counts := s.replacedBy(c, c.keys[i], w)
		err := errors.Join(s.addRows(c, c.keys[i], w), s.traceReplaced(c, c.keys[i], w, underLock))
		before := c.batch.Count()
		if err = errors.Join(err, s.addRecord(c, c.keys[i], w)); err != nil {
			s.forget(c.keys[:i+1])
			return errors.Join(err, c.batch.Close())
		}
		if changed[i] = c.batch.Count() > before; changed[i] {
			c.noteAdded(c.keys[i].bytes, w.Decoded.Version)
		}
		if changed[i] && counts {
			s.count(c, c.keys[i], w, was)
		}
		if !w.Repair || !changed[i] {
			continue
		}
		if l := s.GC.late(w.Place(), w.Decoded.Version); l != nil {
			late = append(late, l)
		}
	}
	if c.batch.Empty() {
		return nil
	}
	if err := s.Pending.list(c, writes, changed); err != nil {
		s.forget(c.keys)
		return errors.Join(err, c.batch.Close())
	}
	s.begin(c)
	s.groupCommit.add(writes)
	err := s.commit(func() error {
		if mutant.On("ack-before-sync") {
			return s.db.Apply(c.batch, pebble.NoSync)
		}
		return s.db.ApplyNoSyncWait(c.batch, pebble.Sync)
	})
	// After the records are visible: a scan that missed them leaves its leaf dirty.
	for i := range writes {
		w := &writes[i]
		if !changed[i] {
			continue
		}
		s.Trees.touch(w.Place(), w.Key)
		s.noteHead(w)
		s.NewTimers.note(w)
		if err == nil {
			s.Pending.noteUnlocked(c.keys[i].bytes, w)
		}
		if w.Decoded.Kind == record.Tombstone {
			s.Disk.deleted.notePlace(w.Place())
		}
	}
	if err != nil {
		s.forget(c.keys)
		return fmt.Errorf("apply batch: %w", err) // Pebble may still hold the batch
	}
	c.applied = true
	return nil
}

// reserveFor reserves the clock up to a version that is about to be stored, so that the next start knows what the
// store may have. The clock has usually done that already.
func (s *Store) reserveFor(t hlc.Timestamp) error {
	if t <= s.Reserved() || mutant.On("clock-not-durable") {
		return nil
	}
	return s.ReserveClock(t)
}

// forget removes keys from the caches and the counts after their records could not be written.
// REQUIRES: the latches of keys are held.
func (s *Store) forget(keys []storeKey) {
	for _, k := range keys {
		s.latches.at(k).drop(k.bytes)
		p, _ := decodePlace(k.bytes) // it is the key of a record
		s.forgetCounts(p)
	}
}

// addRecord adds a record to the batch: as a Set if the stored version is known to be lower, not at all if it is known to be
// higher, and else as a Merge.
// REQUIRES: the latch of key is held.
func (s *Store) addRecord(c *Commit, k storeKey, w *Write) error {
	st, key, rec, encoded := s.latches.at(k), k.bytes, w.Decoded, w.storedBytes()
	latest := st.raise(k, rec.Version.Time)
	if !s.latches.cacheable(key) {
		st.drop(key)
		if s.latches.suspended(key) || !latest && s.longWrites.Add(1)%blindLimit != 0 {
			return c.batch.Merge(key, encoded, nil)
		}
		if latest {
			return c.batch.Set(key, encoded, nil)
		}
		// A key that is too long for the cache is read once in blindLimit writes, to end its chain of merges.
		if stored, err := s.storedVersion(c, k); err == nil && stored.Compare(rec.Version) < 0 {
			return c.batch.Set(key, encoded, nil)
		}
		return c.batch.Merge(key, encoded, nil)
	}
	if !mutant.On("cached-header-kept") {
		st.mu.records.headers.remove(k)
	}
	// A Merge is never separated, so every compaction would copy it. A read costs less. Few writes of clients need one, but all hints and
	// repairs would.
	wantsSet := !latest && (len(encoded) >= hugeBytes || (w.FirstHand && len(encoded) >= s.separatedBytes()))
	unread := w.FirstHand && latest && s.latches.unread.written(w.Namespace) && s.Disk.pacer.shared.Load()
	if (w.Bulk || unread) && !wantsSet && !st.isCached(key) {
		if latest {
			st.mu.records.setHeader(k, rec)
			return c.batch.Set(key, encoded, nil)
		}
		return c.batch.Merge(key, encoded, nil)
	}
	e := entry{exact: true} // the stored version is lower
	if !latest {
		e = st.known(key)
	}
	if !e.exact && (wantsSet || e.blind >= blindLimit) {
		stored, err := s.storedVersion(c, k)
		if err != nil {
			// A merge needs no read, and the other keys of the batch must not fail because of this one.
			return c.batch.Merge(key, encoded, nil)
		}
		e = entry{version: stored, exact: true}
		st.cacheVersion(key, e)
	}
	if !e.exact {
		e.blind++
		if mutant.On("cache-from-blind-merge") {
			e = entry{version: rec.Version, exact: true}
		}
		st.cacheVersion(key, e)
		return c.batch.Merge(key, encoded, nil)
	}
	switch e.version.Compare(rec.Version) {
	case -1:
		st.cacheWrite(key, rec, w.Record)
		st.mu.records.setHeader(k, rec)
		return c.batch.Set(key, encoded, nil)
	case 0:
		// Equal versions may still differ in kind, expiry or bytes.
		st.cacheVersion(key, e)
		if len(encoded) >= hugeBytes && len(c.keys) == 1 {
			return s.joinHuge(c, key, encoded)
		}
		return c.batch.Merge(key, encoded, nil)
	}
	if p := st.unsynced[k.slot()].Load(); p != nil {
		c.behind = append(c.behind, p)
	}
	return nil
}

// storedBefore is storedVersion for the checks before a write is added to the batch. Together they read once.
func (s *Store) storedBefore(c *Commit, key storeKey, w *Write) (_ record.Version, err error) {
	if !w.looked {
		w.stored, err = s.storedVersion(c, key)
		w.looked = err == nil
	}
	return w.stored, err
}

// storedVersion returns the version of a key's stored record, or zero.
// The cache does not know the versions of merges in this batch, so those are searched first.
// REQUIRES: the latch of key is held.
func (s *Store) storedVersion(c *Commit, key storeKey) (record.Version, error) {
	greatest, err := c.addedVersion(key)
	if err != nil {
		return greatest, err
	}
	value, _, err := s.getHeader(key.bytes, true)
	if err == ErrNotFound {
		return greatest, nil
	}
	if err != nil {
		return greatest, fmt.Errorf("read before write: %w", err)
	}
	rec, err := record.Decode(value)
	if err != nil {
		return greatest, err
	}
	if greatest.Compare(rec.Version) < 0 {
		greatest = rec.Version
	}
	return greatest, nil
}

// begin registers a commit before it becomes visible, so that readers of its records find it.
// REQUIRES: the latches of its keys are held.
func (s *Store) begin(c *Commit) {
	for _, k := range c.keys {
		s.latches.at(k).unsynced[k.slot()].Store(c)
	}
	s.inflight.Lock()
	s.inflight.commits[c] = time.Time{}
	s.inflight.Unlock()
}

// end removes a commit from where begin has registered it.
func (s *Store) end(c *Commit) {
	for _, k := range c.keys {
		s.latches.at(k).unsynced[k.slot()].CompareAndSwap(c, nil) // a newer commit stays
	}
	s.inflight.Lock()
	delete(s.inflight.commits, c)
	s.inflight.Unlock()
}

// Wait returns when the records, or newer ones that replaced them, are on disk. It must be called exactly once.
func (c *Commit) Wait() error {
	if c.applied {
		c.err = c.sync()
	} else {
		c.err = c.batch.Close()
	}
	close(c.done)
	behind := c.behind
	c.behind = nil // a reference to this commit must not keep all earlier ones in memory
	for _, p := range behind {
		if err := p.wait(); err != nil {
			return err
		}
	}
	return c.err
}

func (c *Commit) sync() error {
	s := c.store
	s.syncing(c)
	err := c.batch.SyncWait()
	if failed := s.failure(); failed != nil {
		err = failed
	} else if err != nil {
		err = s.diskFailed(err) // while readers wait
	}
	if err == nil {
		for _, k := range c.keys { // before anybody is told of the records
			s.latches.at(k).synced.raise(k.slot(), c.newest)
		}
		publish(c.followed)
		for _, row := range c.rowsAfter {
			err = s.commit(func() error { return s.db.Set(row[0], row[1], pebble.NoSync) })
		}
		s.scheduleMarker()
		now := time.Now()
		s.delays.note(now.Sub(c.begun), now)
	}
	s.end(c)
	if cerr := c.batch.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return fmt.Errorf("sync batch: %w", err)
	}
	return nil
}

// wait is Wait for readers of the records and for later commits.
func (c *Commit) wait() error {
	<-c.done
	return c.err
}
