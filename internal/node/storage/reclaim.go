package storage

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Deleting from a full disk frees nothing by itself. Deleted records stay until a compaction merges
// them with their tombstones, and Pebble starts none for a few small tombstones: those wait in a
// memtable that nothing fills, since writes are refused. So the store compacts the ranges of keys that
// were deleted from, until it accepts records again.

const (
	// maxDeletedRanges bounds how many ranges are remembered. With more, everything that can be
	// deleted is compacted.
	maxDeletedRanges = 1 << 14
	// reclaimBytes is about how much is compacted at once. The result is written before
	// what it replaces is removed, and there is little space for it.
	reclaimBytes = 16 << 20
)

// deletedRanges are the ranges of keys whose deleted records may still take space.
type deletedRanges struct {
	wake chan struct{} // holds a token when there is something to compact
	// noting is set while little space is left. At other times writes make Pebble compact.
	noting atomic.Bool
	mu     struct {
		sync.Mutex
		ranges map[keyRange]struct{}
		// rest is compacted after the ranges, unless it is empty.
		rest keyRange
	}
}

// deletable is the range of all records and hints.
var deletable = keyRange{string([]byte{min(kindRecord, kindHint)}), string([]byte{max(kindRecord, kindHint) + 1})}

var allHints = keyRange{string([]byte{kindHint}), string([]byte{kindHint + 1})}

// notePlace notes that records of a place were deleted.
func (r *deletedRanges) notePlace(p Place) {
	if r.noting.Load() {
		r.note(rangeOf(p))
	}
}

// note notes that records or hints of a range were deleted.
func (r *deletedRanges) note(k keyRange) {
	if !r.noting.Load() {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.ranges[k] = struct{}{}
	if len(r.mu.ranges) > maxDeletedRanges {
		clear(r.mu.ranges)
		r.mu.rest = deletable
	}
}

// noteAll has everything compacted that can be deleted.
func (r *deletedRanges) noteAll() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.rest = deletable
}

// reclaim has the ranges compacted, if there are any.
func (r *deletedRanges) reclaim() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.mu.ranges) == 0 && r.mu.rest == (keyRange{}) {
		return
	}
	chans.Signal(r.wake)
}

// next returns the range that is to be compacted first, and forgets it.
func (r *deletedRanges) next() (first keyRange, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for k := range r.mu.ranges {
		if !ok || k.lower < first.lower {
			first, ok = k, true
		}
	}
	if ok {
		delete(r.mu.ranges, first)
		return first, true
	}
	first, r.mu.rest = r.mu.rest, keyRange{}
	return first, first != keyRange{}
}

// putBack remembers what was not compacted of a range that next returned.
func (r *deletedRanges) putBack(k keyRange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if k.upper == deletable.upper && r.mu.rest == (keyRange{}) {
		r.mu.rest = k
		return
	}
	r.mu.ranges[k] = struct{}{}
}

// reclaim compacts the deleted ranges whenever Check finds that records are refused, until the store
// is closed.
func (d *Disk) reclaim() {
	for {
		select {
		case <-d.closing.Done():
			return
		case <-d.deleted.wake:
		}
		for d.RefusesRecords() != "" {
			r, ok := d.deleted.next()
			if !ok {
				break
			}
			if left, err := d.reclaimRange(r); left != (keyRange{}) {
				d.deleted.putBack(left)
				if err != nil {
					d.cfg.Logger.Debug("the space of deleted records is not free yet", "dir", d.cfg.Dir, "err", err)
					break // until the next Check
				}
			}
		}
	}
}

// reclaimRange compacts a range in steps while records are refused, and returns what is left of it.
func (d *Disk) reclaimRange(r keyRange) (left keyRange, err error) {
	for _, upper := range append(d.cuts(r), r.upper) {
		if d.RefusesRecords() == "" {
			return r, nil
		}
		// Each attempt begins with a flush. If compactions find no space, what is flushed piles up in
		// level 0 until all writes wait, deletes too.
		if d.db.Metrics().Levels[0].Sublevels >= stopWritesSublevels/2 {
			return r, errors.New("compactions are behind")
		}
		if err := d.compact(d.closing, []byte(r.lower), []byte(upper)); err != nil {
			return r, err
		}
		r.lower = upper
	}
	return keyRange{}, nil
}

// cuts returns the keys, in order, that cut a range into pieces of about reclaimBytes.
func (d *Disk) cuts(r keyRange) (out []string) {
	levels, err := d.db.SSTables(pebble.WithKeyRangeFilter([]byte(r.lower), []byte(r.upper)))
	if err != nil {
		return nil
	}
	size := uint64(0)
	for _, t := range levels[len(levels)-1] { // most records are in the last level
		if first := string(t.Smallest.UserKey); size >= reclaimBytes && first > r.lower {
			out, size = append(out, first), 0
		}
		size += t.Size // without its blob files, which a compaction seldom copies
	}
	return out
}
