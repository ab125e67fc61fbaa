package storage

import (
	"cmp"
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Place names the records of one namespace in one vnode.
type Place struct{ Namespace, Vnode uint32 }

// Compare orders places by namespace, then vnode, as their keys are ordered.
func (p Place) Compare(q Place) int {
	return cmp.Or(cmp.Compare(p.Namespace, q.Namespace), cmp.Compare(p.Vnode, q.Vnode))
}

// Listing says which places are asked for.
type Listing struct {
	// From is the first of them.
	From Place
	// OneVnode leaves out all vnodes but that of From.
	OneVnode bool
	// Limit is how many there may be at most; 0: no limit.
	Limit int
}

// Held returns the places that have records, dead ones included, in order.
func (s *Store) Held() ([]Place, error) {
	places, _, err := s.HeldFrom(Listing{})
	return places, err
}

// HeldBy is Held for some namespaces. Each other one costs a single seek.
func (s *Store) HeldBy(wanted func(namespace uint32) bool) (places []Place, err error) {
	err = s.seekPlaces(kindRecord, Place{}, func(p Place) (next []byte) {
		if !wanted(p.Namespace) {
			_, next = namespaceRange(kindRecord, p.Namespace)
			return next
		}
		places = append(places, p)
		return successor(placeKey(kindRecord, p))
	})
	return places, err
}

// HeldFrom returns places that have records, dead ones included, in order, and whether there may
// be more. It costs a seek or two for each, however many records or empty namespaces there are.
func (s *Store) HeldFrom(l Listing) (places []Place, more bool, err error) {
	return s.list(kindRecord, l)
}

// PromisedFrom is HeldFrom for the places that have made promises for the garbage collection.
func (s *Store) PromisedFrom(l Listing) (places []Place, more bool, err error) {
	return s.list(kindGC, l)
}

// list returns places with keys of a kind.
func (e *engine) list(kind byte, l Listing) (out []Place, more bool, err error) {
	err = e.seekPlaces(kind, l.From, func(p Place) (next []byte) {
		switch {
		case l.Limit > 0 && len(out) == l.Limit:
			more = true
			return nil
		case l.OneVnode && p.Vnode < l.From.Vnode:
			return placeKey(kind, Place{p.Namespace, l.From.Vnode})
		case !l.OneVnode || p.Vnode == l.From.Vnode:
			out = append(out, p)
		}
		if l.OneVnode {
			return placeKey(kind, Place{p.Namespace + 1, l.From.Vnode})
		}
		return successor(placeKey(kind, p))
	})
	return out, more, err
}

// seekPlaces visits places with keys of a kind. The visit returns where to seek the next one, or nil
// to end.
func (e *engine) seekPlaces(kind byte, from Place, visit func(Place) (next []byte)) error {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: placeKey(kind, from), UpperBound: []byte{kind + 1}})
	if err != nil {
		return readError(err)
	}
	defer it.Close()
	task := e.cfg.Background.Begin()
	defer task.End()
	for valid := it.First(); valid; task.Step(upperBlockBytes) { // a seek reads a block of each level
		p, err := decodePlace(it.Key())
		if err != nil {
			return err
		}
		next := visit(p)
		if next == nil {
			return nil
		}
		valid = it.SeekGE(next)
	}
	return readError(it.Error())
}

// Namespaces returns the identifiers of all namespaces that DropNamespace would delete
// something of, in ascending order.
func (s *Store) Namespaces() (out []uint32, err error) {
	for _, kind := range []byte{kindRecord, kindGC} {
		err = errors.Join(err, s.seekPlaces(kind, Place{}, func(p Place) []byte {
			out = append(out, p.Namespace)
			_, next := namespaceRange(kind, p.Namespace)
			return next
		}))
	}
	slices.Sort(out)
	return slices.Compact(out), err
}

// Use is about how much a place holds.
type Use struct {
	// Records counts tombstones too; Bytes are of keys and encoded records.
	Records, Bytes uint64
	// Keys counts the values among them, without the records that partitions reserve for themselves.
	Keys uint64
}

// useSample is how many records of a place are read at most to tell what it holds.
const useSample = 64

// Use returns about how much a place holds, at a cost that does not grow with it: what its Merkle tree
// has counted, which may lack the latest writes. Without a tree it estimates from a few records and
// the size of the place's tables. Of a place that cannot be read it counts what was.
func (s *Store) Use(p Place) Use {
	if u, ok := s.Trees.use(p); ok {
		return u
	}
	lower, upper := recordRange(p, nil, nil)
	sample, more, err := s.sample(lower, upper)
	if !more && err == nil {
		return sample
	}
	disk, err := s.db.EstimateDiskUsage(lower, upper)
	if err != nil || disk <= sample.Bytes || sample.Bytes == 0 {
		return sample
	}
	scale := float64(disk) / float64(sample.Bytes)
	return Use{Records: uint64(scale * float64(sample.Records)), Bytes: disk, Keys: uint64(scale * float64(sample.Keys))}
}

// sample counts the first records of a range, without reading blob files, and reports whether there are more.
func (e *engine) sample(lower, upper []byte) (u Use, more bool, _ error) {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return u, false, err
	}
	for more = it.First(); more && u.Records < useSample; more = it.Next() {
		value := it.LazyValue()
		if u.Records++; !partition.IsReserved(it.Key()[placeKeyLen:]) && !isTombstone(value) {
			u.Keys++
		}
		u.Bytes += uint64(len(it.Key()) - placeKeyLen + value.Len())
	}
	return u, more, it.Close()
}

// isTombstone reads no blob file, since no tombstone is that long.
func isTombstone(value pebble.LazyValue) bool {
	if value.Len() > 4<<10 {
		return false
	}
	encoded, _, _ := value.Value(nil) // what cannot be read is no key either
	rec, _ := record.Decode(encoded)
	return rec.Kind != record.Value
}

// TableBytes returns about how much space a place takes in tables, without reading it.
func (s *Store) TableBytes(p Place) uint64 {
	size, _ := s.db.EstimateDiskUsage(recordRange(p, nil, nil)) // 0 will do
	return size
}
