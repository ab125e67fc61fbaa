package storage

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// ErrImageClosed is the error of a read of an image after Close.
var ErrImageClosed = errors.New("the image is closed")

// Image is the store as it was at one moment, for as long as it is needed. Unlike a Snapshot it keeps no files, but only the records that
// were replaced since. It is safe for concurrent use, and does not survive a restart.
type Image struct {
	store *Store
	mu    sync.Mutex
	// snapshot is nil after Close.
	snapshot *pebble.Snapshot
	overlay  overlay
	// tombstones are the range tombstones of the one namespace that is read, by vnode. Those of the store may be earlier or later.
	tombstones map[uint32]partition.RangeTombstones
}

// Overlaid is a record that takes the place of the stored one in an image.
type Overlaid struct {
	Vnode       uint32
	Key, Record []byte
}

// Capture returns an image that has every Applying which has begun before. Its records may not be on disk yet: see AwaitSyncs. Close must be
// called before the store is closed.
func (s *Store) Capture() *Image {
	s.GC.applies.wait()
	return &Image{store: s, snapshot: s.db.NewSnapshot(), tombstones: map[uint32]partition.RangeTombstones{}}
}

// AwaitSyncs returns when all records that are visible are on disk.
func (s *Store) AwaitSyncs() error { return s.waitInflight() }

// Writes counts the records that Apply was given.
func (s *Store) Writes() uint64 { return s.writes.Load() }

// Close frees the image. Reads that have begun continue.
func (im *Image) Close() {
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.snapshot != nil {
		im.snapshot.Close() // it fails only if it is called twice
		im.snapshot, im.overlay = nil, nil
	}
}

// Overlay adds records, in the order of their keys and after all earlier ones. They belong to the one namespace that is read.
func (im *Image) Overlay(records ...Overlaid) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.overlay = append(im.overlay, records...)
}

// SetRangeTombstones makes reads skip the stored rows of a vnode that they delete.
func (im *Image) SetRangeTombstones(vnode uint32, all partition.RangeTombstones) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.tombstones[vnode] = all
}

func (im *Image) rangeTombstones(p Place) partition.RangeTombstones {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.tombstones[p.Vnode]
}

func (im *Image) iterator(options *pebble.IterOptions) (*pebble.Iterator, overlay, error) {
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.snapshot == nil {
		return nil, nil, ErrImageClosed
	}
	it, err := im.snapshot.NewIter(options)
	return it, im.overlay, readError(err)
}

// Snapshot is Store.Snapshot for the image.
func (im *Image) Snapshot() (*Snapshot, error) {
	base, overlay, err := im.iterator(&pebble.IterOptions{})
	if err != nil {
		return nil, err
	}
	return &Snapshot{engine: &im.store.engine, base: base, overlay: overlay, tombstones: im.rangeTombstones, task: im.store.cfg.Background.Begin()}, nil
}

// ScanFew is Store.ScanFew for the image. The vnodes are in order.
func (im *Image) ScanFew(namespace uint32, vnodes []uint32, start, end []byte, expected int, visit func(vnode uint32, key, rec []byte) bool) error {
	return im.store.scanFew(im.Snapshot, namespace, vnodes, start, end, expected, visit)
}

// ScanRange is Store.ScanRange for the image.
func (im *Image) ScanRange(r Range, visit func(key, rec []byte) bool) error {
	lower, upper := recordRange(r.Place, r.Start, r.End)
	if bytes.Compare(lower, upper) >= 0 {
		return nil
	}
	it, overlay, err := im.iterator(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	defer it.Close()
	m := overlay.merger([]uint32{r.Vnode}, r.Start, r.End, r.Reverse, func(_ uint32, key, rec []byte) bool { return visit(key, rec) })
	stored := skipCleared(im.rangeTombstones(r.Place), func(key, rec []byte) bool { return m.visit(r.Vnode, key, rec) })
	return m.end(im.store.walk(it, r.Reverse, stored))
}

// Get returns the stored record of a key, or nil. It ignores the overlay.
func (im *Image) Get(p Place, key []byte) ([]byte, error) {
	lower, upper := recordRange(p, key, append(slices.Clip(key), 0))
	it, _, err := im.iterator(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return nil, err
	}
	defer it.Close()
	var found []byte
	err = im.store.walk(it, false, func(_, rec []byte) bool {
		found = bytes.Clone(rec)
		return false
	})
	if err != nil {
		return nil, fmt.Errorf("key %q: %w", key, err)
	}
	return found, nil
}

// overlay has records in the order of their keys.
type overlay []Overlaid

// merger returns a merger of the records of some vnodes, which are in order, with keys in [start, end).
func (o overlay) merger(vnodes []uint32, start, end []byte, reverse bool, visit func(vnode uint32, key, rec []byte) bool) *overlayMerger {
	m := &overlayMerger{next: visit, direction: 1}
	first, _ := slices.BinarySearchFunc(o, start, func(r Overlaid, key []byte) int { return bytes.Compare(r.Key, key) })
	for _, r := range o[first:] {
		if len(end) > 0 && bytes.Compare(r.Key, end) >= 0 {
			break
		}
		if _, wanted := slices.BinarySearch(vnodes, r.Vnode); wanted {
			m.left = append(m.left, r)
		}
	}
	if reverse {
		m.direction = -1
		slices.Reverse(m.left)
	}
	return m
}

// overlayMerger passes stored records on to a visitor, with those of an overlay among them and in their places.
type overlayMerger struct {
	left      overlay
	direction int
	next      func(vnode uint32, key, rec []byte) bool
	stopped   bool
}

func (m *overlayMerger) visit(vnode uint32, key, rec []byte) bool {
	for len(m.left) > 0 {
		order := m.direction * bytes.Compare(m.left[0].Key, key)
		if order > 0 {
			break
		}
		if !m.visitOverlaid() || order == 0 {
			return !m.stopped
		}
	}
	m.stopped = !m.next(vnode, key, rec)
	return !m.stopped
}

func (m *overlayMerger) visitOverlaid() bool {
	r := m.left[0]
	m.left = m.left[1:]
	m.stopped = !m.next(r.Vnode, r.Key, r.Record)
	return !m.stopped
}

// end visits what follows the last stored record, unless their scan has failed. It returns that failure.
func (m *overlayMerger) end(failure error) error {
	for failure == nil && !m.stopped && len(m.left) > 0 {
		m.visitOverlaid()
	}
	return failure
}
