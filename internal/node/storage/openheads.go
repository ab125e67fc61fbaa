package storage

import (
	"bytes"
	"errors"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// openHeads indexes the open heads of a place's partitions. On disk they lie among the tombstones of all partitions that were written since
// the last garbage collection, which may be millions. A place has an index from the first time that it is asked for.
//
// Invariant: once it is built, it has every open head for which Apply has returned. It may have others.
type openHeads struct {
	// building guards built.
	building chanMutex
	built    bool
	mu       sync.Mutex
	ballots  map[string]record.Version
}

func (x *openHeads) note(key []byte, ballot record.Version, open bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	switch {
	case ballot.Compare(x.ballots[string(key)]) < 0:
	case open:
		x.ballots[string(key)] = ballot
	default:
		delete(x.ballots, string(key))
	}
}

// upTo returns the keys of the heads whose ballots are not after a time.
func (x *openHeads) upTo(t hlc.Timestamp) (keys [][]byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for key, ballot := range x.ballots {
		if ballot.Time <= t {
			keys = append(keys, []byte(key))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

// noteHead updates the index for a record that has become visible.
func (s *Store) noteHead(w *Write) {
	if rec := &w.Decoded; rec.Ledger != nil && (rec.Kind == record.Tombstone || rec.IsOpenHead()) {
		if x, ok := s.heads.Load(w.Place()); ok {
			x.(*openHeads).note(w.Key, rec.Version, rec.Kind == record.Value)
		}
	}
}

// forgetHeads drops the indexes of places whose records have changed in another way than by Apply.
func (e *engine) forgetHeads(matches func(Place) bool) {
	for p := range e.heads.Range {
		if matches(p.(Place)) {
			e.heads.Delete(p)
		}
	}
}

func (s *Store) openHeadsOf(p Place) (_ *openHeads, err error) {
	known, ok := s.heads.Load(p)
	if !ok {
		known, _ = s.heads.LoadOrStore(p, &openHeads{building: newChanMutex(), ballots: map[string]record.Version{}})
	}
	x := known.(*openHeads)
	x.building.Lock()
	defer x.building.Unlock()
	if !x.built {
		all := partition.HeadKey(nil)
		err = s.ScanRange(Range{Place: p, Start: all, End: record.PrefixEnd(all), Unsynced: true}, func(key, rec []byte) bool {
			if record.Lasts(rec) {
				head, _ := record.Decode(rec) // damage shows when it is listed
				x.note(key, head.Version, true)
			}
			return true
		})
		x.built = err == nil
	}
	return x, err
}

// ScanOpenHeads is Scan for the open heads of partitions. They are not of one moment, and may lack their payloads.
func (s *Store) ScanOpenHeads(namespace uint32, vnodes []uint32, start, end []byte, visit func(vnode uint32, key, rec []byte) bool) error {
	type head struct {
		key    []byte
		ballot record.Version
		vnode  uint32
		index  *openHeads
	}
	var heads []head
	for _, v := range vnodes {
		x, err := s.openHeadsOf(Place{namespace, v})
		if err != nil {
			return err
		}
		x.mu.Lock()
		for key, ballot := range x.ballots {
			if key >= string(start) && (len(end) == 0 || key < string(end)) {
				heads = append(heads, head{[]byte(key), ballot, v, x})
			}
		}
		x.mu.Unlock()
	}
	slices.SortFunc(heads, func(a, b head) int { return bytes.Compare(a.key, b.key) })
	for _, h := range heads {
		switch rec, err := s.Header(namespace, h.vnode, h.key); {
		case err != nil && !errors.Is(err, ErrNotFound):
			return err
		case !record.Lasts(rec):
			h.index.note(h.key, h.ballot, false)
		case !visit(h.vnode, h.key, rec):
			return nil
		}
	}
	return nil
}
