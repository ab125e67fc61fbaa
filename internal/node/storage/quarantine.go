package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
)

// Bit rot that took records only does not cost the store. The range of keys that it may have hit is
// quarantined: noted on disk before anything else, and reads of every vnode that it touches are
// refused. Then the range is cut out of all levels (see excise.go), so that nothing older comes to light
// beneath what was lost. The quarantine is lifted once the vnodes have been joined with enough other
// replicas.

// maxQuarantines bounds the ranges in quarantine. A store that needs more is damaged as a
// whole.
const maxQuarantines = 64

const metaQuarantine = "quarantine"

// Quarantine is a range of storage keys whose records were lost to bit rot.
type Quarantine struct {
	ID uint64
	// Cut is set once what was in the range is gone, so that it can be filled again.
	Cut          bool
	lower, upper []byte
}

// Covers reports whether a place has records in the range.
func (q *Quarantine) Covers(p Place) bool {
	lower, upper := recordRange(p, nil, nil)
	return bytes.Compare(q.lower, upper) < 0 && bytes.Compare(lower, q.upper) < 0
}

// OfLogs reports whether the range has rows of logs, and no records. These logs then begin after it.
func (q *Quarantine) OfLogs() bool { return q.lower[0] == kindRow }

func (q *Quarantine) String() string { return fmt.Sprintf("%x to %x", q.lower, q.upper) }

// VnodeRange is a range of vnodes in order of namespace, then vnode. Both ends are part of it.
type VnodeRange struct{ First, Last Place }

// Vnodes returns the vnodes that have records in the range.
// REQUIRES: not OfLogs.
func (q *Quarantine) Vnodes() VnodeRange {
	// The number of a place is its part of a storage key.
	number := func(key []byte) uint64 {
		var b [placeKeyLen - 1]byte
		copy(b[:], key[1:])
		return binary.BigEndian.Uint64(b[:])
	}
	place := func(number uint64) Place { return Place{uint32(number >> 32), uint32(number)} }
	last := uint64(math.MaxUint64)
	if q.upper[0] == kindRecord {
		if last = number(q.upper); len(q.upper) <= placeKeyLen {
			last-- // the range ends before the first record of that vnode
		}
	}
	return VnodeRange{place(number(q.lower)), place(last)}
}

// Quarantines are the ranges in quarantine, in memory and on disk.
type Quarantines struct {
	*engine
	changing sync.Mutex                   // held while they are written
	list     atomic.Pointer[[]Quarantine] // what it points to is never changed
	// version counts how often the list has changed since the store was opened.
	version atomic.Uint64
}

// List returns the ranges in quarantine, which must not be changed.
func (q *Quarantines) List() []Quarantine {
	if l := q.list.Load(); l != nil {
		return *l
	}
	return nil
}

// Covers reports whether records of a place may be lacking.
func (q *Quarantines) Covers(p Place) bool {
	return slices.ContainsFunc(q.List(), func(q Quarantine) bool { return q.Covers(p) })
}

// Version returns a number for Check to compare with.
//
// A reader asks for it before it reads, and calls Check with it afterwards. Looking at the list once
// would not be enough. The read may miss a record whose range was just cut out, and the look may come
// after the quarantine was lifted.
func (q *Quarantines) Version() uint64 { return q.version.Load() }

// Check returns ErrCorrupt if what was read of some vnodes since Version returned version may lack
// records that the store had acknowledged.
func (q *Quarantines) Check(version uint64, namespace uint32, vnodes ...uint32) error {
	if len(q.List()) == 0 && q.version.Load() == version {
		return nil
	}
	for _, v := range vnodes {
		if q.Covers(Place{namespace, v}) {
			return fmt.Errorf("%w: vnode %d lost records to bit rot and is not yet filled again", ErrCorrupt, v)
		}
	}
	if q.version.Load() != version {
		return fmt.Errorf("%w: records were lost to bit rot, or filled in again, while they were read", ErrCorrupt)
	}
	return nil
}

// Lift ends a quarantine: its records have been filled in again.
func (q *Quarantines) Lift(id uint64) error {
	return q.change(func(l []Quarantine) []Quarantine {
		return slices.DeleteFunc(l, func(q Quarantine) bool { return q.ID == id && q.Cut })
	})
}

// add puts a range in quarantine and returns when that is on disk.
func (q *Quarantines) add(lower, upper []byte, why string) error {
	return q.change(func(l []Quarantine) []Quarantine {
		next := Quarantine{ID: 1, lower: lower, upper: upper}
		for _, other := range l {
			if !other.Cut && bytes.Equal(other.lower, lower) && bytes.Equal(other.upper, upper) {
				return l // found twice
			}
			next.ID = max(next.ID, other.ID+1)
		}
		q.cfg.Logger.Error("records were lost to bit rot: reads of their vnodes are refused until other nodes have filled them again", "dir", q.cfg.Dir,
			"lower", fmt.Sprintf("%x", lower), "upper", fmt.Sprintf("%x", upper), "what", why)
		return append(l, next)
	})
}

// change changes the list in memory, then on disk. If the disk fails, the longer of the two lists
// stays in use.
func (q *Quarantines) change(change func([]Quarantine) []Quarantine) error {
	q.changing.Lock()
	defer q.changing.Unlock()
	old := q.List()
	next := change(slices.Clone(old))
	if len(next) > len(old) {
		q.use(next)
	}
	if err := q.SetMeta(metaQuarantine, encodeQuarantines(next)); err != nil {
		return err
	}
	q.use(next)
	return nil
}

// use puts a list to use. The version changes first: a reader that compares the version and the list
// after it has read sees what concerns it in the list, or that the version has changed.
// REQUIRES: q.changing is held.
func (q *Quarantines) use(list []Quarantine) {
	q.version.Add(1)
	q.list.Store(&list)
}

func (q *Quarantines) load() error {
	b, err := q.get(metaKey(metaQuarantine))
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	l, err := decodeQuarantines(b)
	q.list.Store(&l)
	return err
}

// encodeQuarantines writes format(1), then of each: id(uvarint) cut(1) lower upper, with their
// lengths (uvarint).
func encodeQuarantines(l []Quarantine) []byte {
	b := []byte{1}
	for _, q := range l {
		b = binary.AppendUvarint(b, q.ID)
		cut := byte(0)
		if q.Cut {
			cut = 1
		}
		b = append(b, cut)
		b = appendBytes(b, q.lower)
		b = appendBytes(b, q.upper)
	}
	return b
}

func decodeQuarantines(b []byte) (out []Quarantine, err error) {
	if b, err = decodeFormat("quarantines", b); err != nil {
		return nil, err
	}
	bad := fmt.Errorf("%w: quarantine", ErrCorrupt)
	text := func() []byte {
		n, used := binary.Uvarint(b)
		if used <= 0 || n > uint64(len(b)-used) {
			err = bad
			return nil
		}
		t := b[used : used+int(n)]
		b = b[used+int(n):]
		return slices.Clone(t)
	}
	for len(b) > 0 {
		id, used := binary.Uvarint(b)
		if used <= 0 || len(b) == used || b[used] > 1 {
			return nil, bad
		}
		q := Quarantine{ID: id, Cut: b[used] == 1}
		b = b[used+1:]
		q.lower, q.upper = text(), text()
		if err != nil {
			return nil, err
		}
		if bytes.Compare(q.lower, q.upper) >= 0 {
			return nil, bad
		}
		out = append(out, q)
	}
	return out, nil
}
