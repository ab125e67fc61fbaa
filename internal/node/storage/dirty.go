package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// Dirty says that the replicas of a place may differ although nobody keeps a hint, so that repair has
// to compare them.
type Dirty struct {
	Place
	// SinceMillis is when the place was marked, in milliseconds since 1970.
	SinceMillis int64
	// times counts how often the place was marked, so that a repair that began before
	// the last time does not clear the mark.
	times uint64
}

// DirtyVnodes are the places that are marked dirty, in memory and on disk.
type DirtyVnodes struct {
	*engine
	// writing is held while marks are written or deleted on disk. The goroutine that holds it also
	// writes the marks that others wait to have written.
	writing chanMutex
	mu      struct {
		sync.Mutex
		marks map[Place]*dirtyMark
	}
}

type dirtyMark struct {
	Dirty
	synced bool // the mark is on disk
}

// encodeDirty writes format(1) since(8).
func encodeDirty(d Dirty) []byte {
	return binary.BigEndian.AppendUint64([]byte{1}, uint64(d.SinceMillis))
}

func decodeDirty(key, b []byte) (d Dirty, err error) {
	if d.Place, err = decodePlace(key); err != nil {
		return d, err
	}
	if b, err = decodeFormat("dirty mark", b); err != nil {
		return d, err
	}
	if len(b) != 8 {
		return d, fmt.Errorf("%w: dirty mark of %d bytes", ErrCorrupt, len(b))
	}
	d.SinceMillis = int64(binary.BigEndian.Uint64(b))
	return d, nil
}

// Mark marks places and returns when the marks are on disk. A place that is marked already costs no
// write. If it fails, the marks are kept in memory, and the next call for the place writes them.
func (d *DirtyVnodes) Mark(nowMillis int64, places ...Place) error {
	return d.mark(nil, nowMillis, places)
}

// mark commits a batch, which may be nil, with all marks that are not on disk yet.
func (d *DirtyVnodes) mark(b *pebble.Batch, nowMillis int64, places []Place) error {
	if d.note(nowMillis, places) && b == nil {
		return nil
	}
	d.writing.Lock()
	defer d.writing.Unlock()
	if b == nil {
		b = d.db.NewBatch()
	}
	marks := d.unsynced()
	var errs []error
	for _, m := range marks {
		errs = append(errs, b.Set(placeKey(kindDirty, m.Place), encodeDirty(m), nil))
	}
	if errors.Join(errs...) == nil && !b.Empty() {
		errs = append(errs, d.commitSync(b))
	}
	if err := errors.Join(append(errs, b.Close())...); err != nil {
		return fmt.Errorf("mark vnodes dirty: %w", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range marks {
		d.mu.marks[m.Place].synced = true
	}
	return nil
}

// note marks places in memory and reports whether all were on disk before.
func (d *DirtyVnodes) note(nowMillis int64, places []Place) (synced bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	synced = true
	for _, p := range places {
		m := d.mu.marks[p]
		if m == nil {
			m = &dirtyMark{Dirty: Dirty{Place: p, SinceMillis: nowMillis}}
			d.mu.marks[p] = m
		}
		m.times++
		synced = synced && m.synced
	}
	return synced
}

func (d *DirtyVnodes) unsynced() (out []Dirty) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, m := range d.mu.marks {
		if !m.synced {
			out = append(out, m.Dirty)
		}
	}
	return out
}

// List returns the places that are marked, in order.
func (d *DirtyVnodes) List() []Dirty {
	d.mu.Lock()
	out := make([]Dirty, 0, len(d.mu.marks))
	for _, m := range d.mu.marks {
		out = append(out, m.Dirty)
	}
	d.mu.Unlock()
	slices.SortFunc(out, func(a, b Dirty) int { return a.Compare(b.Place) })
	return out
}

// Clear removes a mark that List returned, unless the place has been marked
// again since. It does not wait for the disk: a mark that comes back after a crash
// has the place compared once more.
func (d *DirtyVnodes) Clear(mark Dirty) error {
	d.writing.Lock()
	defer d.writing.Unlock()
	if !d.forget(mark, false) {
		return nil
	}
	if err := d.commit(func() error { return d.db.Delete(placeKey(kindDirty, mark.Place), pebble.NoSync) }); err != nil {
		return fmt.Errorf("clear a dirty mark: %w", err)
	}
	d.forget(mark, true)
	return nil
}

// forget reports whether a mark is as it was when List returned it, and removes it from memory if it
// is gone from the disk. Until then a goroutine that marks the place again waits for writing, and then
// writes the mark again.
func (d *DirtyVnodes) forget(mark Dirty, gone bool) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	m := d.mu.marks[mark.Place]
	if m == nil || m.times != mark.times {
		return false
	}
	m.synced = false
	if gone {
		delete(d.mu.marks, mark.Place)
	}
	return true
}

func (d *DirtyVnodes) load() error {
	return d.each([]byte{kindDirty}, []byte{kindDirty + 1}, func(key, value []byte) (bool, error) {
		m, err := decodeDirty(key, value)
		d.mu.marks[m.Place] = &dirtyMark{Dirty: m, synced: true}
		return true, err
	})
}
