package storage

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The row with the range tombstones of a partition is stored and repaired like any other. But from the moment at which it arrives, the store
// acts as if the rows that it deletes were gone: reads skip them, and Apply drops them. The census then removes them from the disk. See
// internal/core/partition/CLEARING.md.

// rangeTombstones has those of each place. They are also on disk under clearedKey, so that a store knows them without a search when it opens.
type rangeTombstones struct {
	// any is set once a place has some, and spares other stores the map.
	any     atomic.Bool
	byPlace sync.Map // Place → partition.RangeTombstones
}

// RangeTombstones returns those of a place, which must not be changed. A read that may have missed a deleted row is followed by a result
// that says so.
func (e *engine) RangeTombstones(p Place) partition.RangeTombstones {
	if !e.tombstones.any.Load() {
		return nil
	}
	found, _ := e.tombstones.byPlace.Load(p)
	all, _ := found.(partition.RangeTombstones)
	return all
}

func (t *rangeTombstones) set(p Place, all partition.RangeTombstones) {
	t.byPlace.Store(p, all)
	t.any.Store(true)
}

// clearedPrefix begins the keys of clearedKey. No other name begins with this byte.
var clearedPrefix = metaKey("\x01")

func clearedKey(p Place) []byte { return appendPlaceKey(slices.Clip(clearedPrefix), kindRecord, p) }

func (s *Store) loadRangeTombstones() error {
	return s.each(clearedPrefix, successor(clearedPrefix), func(key, value []byte) (bool, error) {
		p, err := decodePlace(key[len(clearedPrefix):])
		if err == nil && !mutant.On("range-tombstones-forgotten") {
			s.tombstones.set(p, partition.DecodeRangeTombstones(bytes.Clone(value)))
		}
		return true, err
	})
}

// skipCleared wraps the visitor of a place's records.
// REQUIRES: the iterator is open.
func skipCleared(all partition.RangeTombstones, visit func(key, rec []byte) bool) func(key, rec []byte) bool {
	if len(all) == 0 {
		return visit
	}
	return func(key, rec []byte) bool { return all.Deletes(key, rec) || visit(key, rec) }
}

// ApplyRangeTombstones is for a row under partition.TombstonesKey that is about to be ingested. It returns when its value has taken effect,
// and that is on disk.
func (s *Store) ApplyRangeTombstones(p Place, value []byte) error {
	if err := s.raiseRangeTombstones(p, value); err != nil {
		return err
	}
	return s.commit(func() error { return s.db.LogData(nil, pebble.Sync) })
}

// raiseRangeTombstones makes the value of such a row take effect, unless the place has a later one. That is on disk with the next commit.
func (s *Store) raiseRangeTombstones(p Place, value []byte) error {
	s.Census.changing.Lock()
	defer s.Census.changing.Unlock()
	all, known := partition.DecodeRangeTombstones(bytes.Clone(value)), s.RangeTombstones(p).Latest()
	if all.Latest() <= known {
		return nil
	}
	b := s.db.NewBatch()
	defer b.Close()
	err := b.Set(clearedKey(p), value, nil)
	var removed []keyRange
	for _, t := range all {
		if t.Time > known && s.Census.clear(p, t) {
			lower, upper := recordRange(p, t.Start, t.End)
			err = errors.Join(err, b.DeleteRange(lower, upper, nil))
			removed = append(removed, keyRange{string(lower), string(upper)})
		}
	}
	s.tombstones.set(p, all) // before the rows are gone
	if err == nil {
		err = s.commit(func() error { return b.Commit(pebble.NoSync) })
	}
	if err != nil {
		return s.diskFailed(fmt.Errorf("store range tombstones: %w", err)) // a later commit would acknowledge them
	}
	for _, r := range removed {
		s.Disk.deleted.note(r)
	}
	s.Trees.forget(func(other Place) bool { return other == p })
	return nil
}

// dropRangeTombstones adds the removal of those of some places to a batch that wipes these.
func (s *Store) dropRangeTombstones(b *pebble.Batch, matches func(Place) bool) (err error) {
	for p := range s.tombstones.byPlace.Range {
		if matches(p.(Place)) {
			err = errors.Join(err, b.Delete(clearedKey(p.(Place)), nil))
			s.tombstones.byPlace.Delete(p)
		}
	}
	return err
}
