package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

const (
	// RemoveBatch is how many records RemoveDead removes between two calls of allow.
	RemoveBatch = 256
	// removeKeys is how many keys' latches one commit of removals holds.
	removeKeys = 16
)

// RepairHorizon is how long after its timestamp a certificate has been issued at the
// latest, by any clock that may issue versions.
const RepairHorizon = 2 * time.Minute

// removable reports whether a certificate allows to remove a record.
func removable(r record.Record, certificate hlc.Timestamp) bool {
	from, ok := r.DeadAt()
	return ok && from <= certificate
}

// Removals says what has been done under certificates since the store was opened.
type Removals struct {
	// Removed records were dead; Skipped ones came by a repair, dead, for absent keys.
	Removed, Skipped uint64
}

// Removals returns what has been done under certificates.
func (s *Store) Removals() Removals {
	return Removals{Removed: s.removed.Load(), Skipped: s.skipped.Load()}
}

// collected reports whether a repair must not be joined. Its key is absent, and one of two things is
// true. Either the record is dead at or below the certificate: then it has been removed here already. Or
// it was read before all write targets were found equal up to the certificate: then it brings nothing that
// this replica lacks, but perhaps a value that was deleted since and whose tombstone is gone. Say a node
// read the value, was paused for an hour, and sends it now. What was read after that is joined, since
// this replica may have lost it to bit rot.
// REQUIRES: the latch of key is held.
func (s *Store) collected(c *Commit, key storeKey, w *Write) bool {
	certificate := s.GC.State(w.Place()).Certificate
	old := w.ReadAt != 0 && w.Decoded.Version.Time <= certificate && w.Certificate < certificate && w.ReadAt <= hlc.At(certificate.Millis()+RepairHorizon.Milliseconds())
	if !old && !removable(w.Decoded, certificate) {
		return false
	}
	if e := s.latches.at(key).known(key.bytes); e.exact || e.blind > 0 {
		return false
	}
	stored, err := s.storedVersion(c, key)
	if err != nil || !stored.IsZero() {
		return false // a merge needs no read
	}
	s.skipped.Add(1)
	return true
}

// RemoveDead removes the records of a place that are dead at or below its certificate, and returns how
// many. Before each batch it calls allow with the number of keys, and ends with its error if there is
// one. It does not wait for the disk: a record that comes back after a crash is removed again.
func (s *Store) RemoveDead(ctx context.Context, p Place, allow func(keys int) error) (removed int, err error) {
	ranges, err := s.Trees.ranges(ctx, p, s.GC.State(p).Certificate, func(l *merkleLeaf) bool { return l.removable > 0 })
	if err != nil {
		return 0, err
	}
	for _, r := range ranges {
		for start := r[0]; start != nil; {
			keys, next, err := s.removableKeys(p, start, r[1])
			if err == nil {
				err = allow(len(keys))
			}
			if err != nil {
				return removed, err
			}
			n, err := s.remove(p, keys)
			removed += n
			if err != nil {
				return removed, err
			}
			start = next
		}
	}
	return removed, nil
}

// KeysToCleanUp returns keys of a place at which transactions have left something (see record.Record.NeedsCleanup), and that were last
// written before a time. There are no more than most.
func (s *Store) KeysToCleanUp(ctx context.Context, p Place, before hlc.Timestamp, most int) (keys [][]byte, _ error) {
	ranges, err := s.Trees.ranges(ctx, p, s.GC.State(p).Certificate, func(l *merkleLeaf) bool { return l.unfinished })
	for i := 0; i < len(ranges) && len(keys) < most && err == nil; i++ {
		lower, upper := recordRange(p, ranges[i][0], ranges[i][1])
		err = s.each(lower, upper, func(key, value []byte) (bool, error) {
			if rec, err := record.Decode(value); err == nil && rec.NeedsCleanup() && rec.Version.Time < before {
				keys = append(keys, bytes.Clone(key[placeKeyLen:]))
			}
			return len(keys) < most, nil
		})
	}
	return keys, err
}

// removableKeys returns keys of a place in [start, end) whose records its certificate allows to remove,
// at most RemoveBatch; next is where to continue, or nil. An empty end means no end.
func (s *Store) removableKeys(p Place, start, end []byte) (keys [][]byte, next []byte, err error) {
	certificate := s.GC.State(p).Certificate
	lower, upper := recordRange(p, start, end)
	err = s.each(lower, upper, func(key, value []byte) (bool, error) {
		key = key[placeKeyLen:]
		rec, err := record.Decode(value)
		switch {
		case err != nil:
			return false, fmt.Errorf("%w: record of key %q: %w", ErrCorrupt, key, err)
		case !removable(rec, certificate):
		case len(keys) == RemoveBatch:
			next = bytes.Clone(key)
		default:
			keys = append(keys, bytes.Clone(key))
		}
		return next == nil, nil
	})
	return keys, next, err
}

// remove removes those of some keys whose records are dead at or below the certificate.
//
// It looks at each record again with the key's latch held. Otherwise a newer record that is merged
// after removableKeys has read the older one would be removed with it.
func (s *Store) remove(p Place, keys [][]byte) (removed int, err error) {
	for keys := range slices.Chunk(keys, removeKeys) {
		n, err := s.removeLatched(p, keys)
		removed += n
		if err != nil {
			return removed, err
		}
	}
	return removed, nil
}

func (s *Store) removeLatched(p Place, keys [][]byte) (int, error) {
	if err := s.failure(); err != nil {
		return 0, err
	}
	var set stripeSet
	full := make([][]byte, len(keys))
	for i, k := range keys {
		full[i] = appendRecordKey(nil, p.Namespace, p.Vnode, k)
		set.add(stripeOf(full[i]))
	}
	b := s.db.NewBatch()
	defer b.Close()
	s.Census.changing.RLock()
	defer s.Census.changing.RUnlock()
	s.latches.lock(&set)
	defer s.latches.unlock(&set)
	certificate, n := s.GC.State(p).Certificate, 0
	for _, k := range full {
		value, err := s.get(k)
		if errors.Is(err, ErrNotFound) {
			continue
		}
		if err != nil {
			return 0, err
		}
		rec, err := record.Decode(value)
		if err != nil {
			return 0, fmt.Errorf("%w: record of key %x: %w", ErrCorrupt, k, err)
		}
		if !removable(rec, certificate) {
			continue
		}
		if err := errors.Join(b.Delete(k, nil), s.traceCollected(b, p, k[placeKeyLen:], value, rec)); err != nil {
			return 0, err
		}
		n++
		if key := k[placeKeyLen:]; s.Census.counts(p, key) && !s.RangeTombstones(p).Deletes(key, value) {
			s.Census.note(p, key, census.RowOf(key, &rec), census.Row{})
		}
		// The cache forgets the record before it is gone, and cannot learn it again while the latch is held.
		s.latches.of(k).drop(k)
	}
	if n == 0 {
		return 0, nil
	}
	err := s.commit(func() error { return b.Commit(pebble.NoSync) })
	for _, k := range keys {
		s.Trees.touch(p, k)
	}
	if err != nil {
		return 0, err
	}
	s.Disk.deleted.notePlace(p)
	s.removed.Add(uint64(n))
	return n, nil
}

// Garbage returns about how many bytes of disk space the removed records of a place take, and all that the place takes. It
// finds nothing if the rest compresses well.
func (s *Store) Garbage(p Place) (garbage, disk uint64) {
	lower, upper := recordRange(p, nil, nil)
	disk, err := s.db.EstimateDiskUsage(lower, upper)
	if live := s.Use(p).Bytes; err == nil && disk > live {
		return disk - live, disk
	}
	return 0, disk
}

// Compact rewrites a place's records so that the disk space of removed ones is freed, which Pebble on
// its own may put off for ever.
func (s *Store) Compact(ctx context.Context, p Place) error {
	lower, upper := recordRange(p, nil, nil)
	if err := s.db.Compact(ctx, lower, upper, false); err != nil {
		return fmt.Errorf("compact vnode %d of namespace %d: %w", p.Vnode, p.Namespace, err)
	}
	return nil
}
