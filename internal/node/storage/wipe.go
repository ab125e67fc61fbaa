package storage

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// Wipe removes all records of some places, and their certificates, and returns when
// that is on disk. Promises are kept.
// REQUIRES: the places are not in use.
func (s *Store) Wipe(places []Place) error {
	if len(places) == 0 {
		return nil
	}
	b := s.db.NewBatch()
	defer b.Close()
	return errors.Join(s.wipe(b, places), s.GC.Void(places...))
}

// WipeVnodes removes all records of some vnodes, of the given namespaces, and stores a
// value under a name, as SetMeta does, as one commit. It returns when that is on disk.
// Promises are kept; certificates, which tell of what was there, are not. Damaged
// records do not make it fail.
// REQUIRES: the vnodes are not in use.
func (s *Store) WipeVnodes(namespaces, vnodes []uint32, name string, value []byte) error {
	var places []Place
	for _, ns := range namespaces {
		for _, v := range vnodes {
			if p := (Place{ns, v}); !s.empty(p) { // nothing is cached of empty ones either
				places = append(places, p)
			}
		}
	}
	b := s.db.NewBatch()
	defer b.Close()
	if err := errors.Join(b.Set(metaKey(name), value, nil), s.wipe(b, places)); err != nil {
		return err
	}
	// Empty places may have certificates too.
	var certified []Place
	s.GC.States(func(p Place, _ GCState) bool {
		if slices.Contains(vnodes, p.Vnode) {
			certified = append(certified, p)
		}
		return true
	})
	return s.GC.Void(certified...)
}

// wipe removes the records of some places as one commit with what is in b.
func (s *Store) wipe(b *pebble.Batch, places []Place) error {
	ranges := make([]keyRange, len(places))
	wiped := make(map[Place]bool, len(places))
	for i, p := range places {
		ranges[i], wiped[p] = rangeOf(p), true
	}
	if err := s.deleteRanges(b, ranges, func(p Place) bool { return wiped[p] }); err != nil {
		return fmt.Errorf("wipe %d vnodes: %w", len(places), err)
	}
	return nil
}

// empty reports whether a place certainly has no records.
func (s *Store) empty(p Place) bool {
	found := false
	lower, upper := recordRange(p, nil, nil)
	err := s.each(lower, upper, func([]byte, []byte) (bool, error) { found = true; return false, nil })
	return !found && err == nil
}

// DropNamespace removes all records of a namespace, and its promises and certificates, and returns when
// that is on disk.
// REQUIRES: the namespace is no longer in use.
func (s *Store) DropNamespace(namespace uint32) error {
	s.GC.writing.Lock()
	defer s.GC.writing.Unlock()
	b := s.db.NewBatch()
	defer b.Close()
	lower, upper := namespaceRange(kindGC, namespace)
	err := b.DeleteRange(lower, upper, nil)
	lower, upper = namespaceRange(kindRecord, namespace)
	within := func(p Place) bool { return p.Namespace == namespace }
	err = errors.Join(err, s.deleteRanges(b, []keyRange{{string(lower), string(upper)}}, within))
	if err != nil {
		return fmt.Errorf("drop namespace %d: %w", namespace, err)
	}
	s.GC.states.Range(func(p, _ any) bool {
		if within(p.(Place)) {
			s.GC.states.Delete(p)
		}
		return true
	})
	return nil
}

// deleteRanges removes all records of some ranges, which cover some places, as one commit with what is
// in b.
func (s *Store) deleteRanges(b *pebble.Batch, ranges []keyRange, covered func(Place) bool) error {
	err := s.dropRangeTombstones(b, covered)
	for _, r := range ranges {
		err = errors.Join(err, b.DeleteRange([]byte(r.lower), []byte(r.upper), nil))
	}
	if len(ranges) > 0 {
		defer s.latches.suspend(ranges...).resume()
	}
	if err = errors.Join(err, s.commitSync(b)); err != nil {
		return err
	}
	for _, r := range ranges {
		s.Disk.deleted.note(r)
	}
	s.Trees.forget(covered)
	s.Census.forget(covered)
	return nil
}
