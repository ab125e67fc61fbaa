package storage

import (
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// LiveSizes and Censuses add the difference between each record and the one that it replaces. This file reads that one, once for both.

// outline is what these count of a record. The zero value stands for no record.
type outline struct {
	version   record.Version
	kind      record.Kind
	expiresAt int64
	// bytes is the size of the key and the value, or 0 for a tombstone.
	bytes int64
}

func outlineOf(key []byte, rec *record.Record) outline {
	if rec.Kind != record.Value {
		return outline{version: rec.Version, kind: rec.Kind}
	}
	return outline{rec.Version, rec.Kind, rec.ExpiresAt, int64(len(key) + len(rec.Payload))}
}

func (o outline) row(key []byte) census.Row {
	return census.RowOf(key, &record.Record{Version: o.version, Kind: o.kind, ExpiresAt: o.expiresAt})
}

// count counts a write that was added to the batch of a commit.
// REQUIRES: the latch of key is held until the batch is visible.
func (s *Store) count(c *Commit, key storeKey, w *Write, was outline) {
	is := outlineOf(w.Key, &w.Decoded)
	if is.version.Compare(was.version) <= 0 {
		return
	}
	if c.counted == nil {
		c.counted = make(map[string]outline, len(c.keys))
	}
	c.counted[string(key.bytes)] = is
	if s.Sizes.counts(w) {
		s.Sizes.note(w.Place(), was, is)
	}
	if s.Census.counts(w.Place(), w.Key) {
		s.Census.note(w.Place(), w.Key, was.row(w.Key), is.row(w.Key))
	}
}

// replacedBy returns the record that a write may replace. It reports false if the write need not or cannot be counted.
// REQUIRES: the latch of key is held, and the write is not in the batch or the caches yet.
func (s *Store) replacedBy(c *Commit, key storeKey, w *Write) (_ outline, counts bool) {
	p := w.Place()
	if !s.Sizes.counts(w) && !s.Census.counts(p, w.Key) {
		return outline{}, false
	}
	if was, inBatch := c.counted[string(key.bytes)]; inBatch {
		return was, true
	}
	was, err := s.cachedOrReplaced(c, w, key, s.Sizes.counts(w))
	if err != nil { // the write must not fail for this
		s.forgetCounts(p)
	}
	return was, err == nil
}

// cachedOrReplaced is replaced, but asks the caches first. Most replicas have just read the row for its round. The bytes are right only
// if they are asked for.
// REQUIRES: the latch of key is held.
func (s *Store) cachedOrReplaced(c *Commit, w *Write, key storeKey, needsBytes bool) (outline, error) {
	p := w.Place()
	if !s.latches.cacheable(key.bytes) {
		return s.replaced(p, key.bytes)
	}
	st, userKey := s.latches.at(key), key.bytes[placeKeyLen:]
	if cached := st.mu.records.get(key.bytes); cached != nil {
		return s.decodeOutline(p, userKey, cached.encoded)
	}
	if e := st.mu.versions.get(key.bytes); e != nil && *e == noRecord {
		return outline{}, nil
	}
	if header := st.mu.records.headers.get(key); header != nil && !needsBytes {
		return s.decodeOutline(p, userKey, header)
	}
	if w.Bulk && w.NoBallot {
		return c.seekReplaced(p, key.bytes)
	}
	return s.replaced(p, key.bytes)
}

// seekReplaced is replaced for the rows of a large flush. These are in order, so one iterator finds each near the one before.
// REQUIRES: the latches of all keys of the commit are held.
func (c *Commit) seekReplaced(p Place, key []byte) (_ outline, err error) {
	if c.seeker == nil {
		if c.seeker, err = c.store.db.NewIter(nil); err != nil {
			return outline{}, err
		}
	}
	if !c.seeker.SeekPrefixGE(key) {
		return outline{}, c.seeker.Error()
	}
	encoded, err := c.seeker.ValueAndErr()
	if err != nil {
		return outline{}, err
	}
	return c.store.decodeOutline(p, key[placeKeyLen:], encoded)
}

func (c *Commit) closeSeeker() {
	if c.seeker != nil {
		c.seeker.Close() // errors were seen when it was used
		c.seeker = nil
	}
}

// replaced reads the record under a key of the store.
func (s *Store) replaced(p Place, key []byte) (outline, error) {
	encoded, closer, err := s.db.Get(key)
	if err == pebble.ErrNotFound {
		return outline{}, nil
	}
	if err != nil {
		return outline{}, err
	}
	was, err := s.decodeOutline(p, key[placeKeyLen:], encoded)
	return was, errors.Join(err, closer.Close())
}

func (s *Store) decodeOutline(p Place, key, encoded []byte) (outline, error) {
	if s.RangeTombstones(p).Deletes(key, encoded) {
		return outline{}, nil
	}
	rec, err := record.Decode(encoded)
	return outlineOf(key, &rec), err
}

// forgetCounts has a place measured and counted again.
func (s *Store) forgetCounts(p Place) {
	s.Sizes.places.Delete(p)
	s.Sizes.noteChange(p.Namespace)
	if c := s.Census.of(p); c != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		s.Census.discard(c)
	}
}
