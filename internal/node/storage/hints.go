package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Hint is a record kept for a replica that could not be reached.
type Hint struct {
	// Target is the incarnation that it is kept for, Seq its number among this node's hints; see
	// Hints.NextSeq.
	Target, Seq uint64
	// CreatedMillis is milliseconds since 1970.
	CreatedMillis int64
	Write
}

// Hints are the records that a store keeps for other replicas. Store.Apply adds them.
type Hints struct {
	*engine
	seq     atomic.Uint64
	dirty   *DirtyVnodes
	deleted *deletedRanges
	// examined is set while no hint was deleted since Compact last looked.
	examined atomic.Bool
}

// NextSeq returns a number for a hint, above all earlier ones.
func (h *Hints) NextSeq() uint64 { return h.seq.Add(1) }

// SizeBytes is what a hint takes of the space for hints.
func (h Hint) SizeBytes() int64 {
	return int64(hintKeyLen + 1 + 8 + 4 + 4 + 2 + len(h.Key) + len(h.Record))
}

// encodeHint writes format(1) created(8) namespace(4) vnode(4) key length(uvarint) key record.
func encodeHint(h Hint) []byte {
	b := make([]byte, 0, h.SizeBytes())
	b = append(b, 1)
	b = binary.BigEndian.AppendUint64(b, uint64(h.CreatedMillis))
	b = binary.BigEndian.AppendUint32(b, h.Namespace)
	b = binary.BigEndian.AppendUint32(b, h.Vnode)
	b = appendBytes(b, h.Key)
	return append(b, h.Record...)
}

func decodeHint(key, b []byte) (h Hint, err error) {
	if h.Target, h.Seq, err = decodeHintKey(key); err != nil {
		return h, err
	}
	if b, err = decodeFormat("hint", b); err != nil {
		return h, err
	}
	const fixed = 8 + 4 + 4
	if len(b) < fixed {
		return h, fmt.Errorf("%w: hint of %d bytes", ErrCorrupt, len(b))
	}
	h.CreatedMillis = int64(binary.BigEndian.Uint64(b))
	h.Namespace = binary.BigEndian.Uint32(b[8:])
	h.Vnode = binary.BigEndian.Uint32(b[12:])
	n, used := binary.Uvarint(b[fixed:])
	rest := b[fixed+max(used, 0):]
	if used <= 0 || n > uint64(len(rest)) {
		return h, fmt.Errorf("%w: hint with a key of %d bytes", ErrCorrupt, n)
	}
	h.Key, h.Record = slices.Clone(rest[:n]), slices.Clone(rest[n:])
	return h, nil
}

// For visits the hints for a target with numbers above after, oldest first,
// until visit returns false.
func (h *Hints) For(target, after uint64, visit func(Hint) bool) error {
	return h.visit(hintKey(target, after+1), successor(hintKey(target, 0)[:9]), visit)
}

// All visits every hint, target by target, until visit returns false.
func (h *Hints) All(visit func(Hint) bool) error {
	return h.visit([]byte{kindHint}, []byte{kindHint + 1}, visit)
}

func (h *Hints) visit(lower, upper []byte, visit func(Hint) bool) error {
	return h.each(lower, upper, func(key, value []byte) (bool, error) {
		hint, err := decodeHint(key, value)
		return err == nil && visit(hint), err
	})
}

// Delete removes delivered hints. It does not wait for the disk: a hint that
// comes back after a crash is delivered again, which changes nothing.
func (h *Hints) Delete(hints []Hint) error {
	b, err := h.deletions(hints)
	if err != nil {
		return err
	}
	defer b.Close()
	err = h.commit(func() error { return b.Commit(pebble.NoSync) })
	h.noteDeleted()
	return err
}

// Drop removes hints that will not be delivered and marks their vnodes dirty,
// as one commit, and returns when it is on disk.
func (h *Hints) Drop(hints []Hint, nowMillis int64) error {
	if len(hints) == 0 {
		return nil
	}
	b, err := h.deletions(hints)
	if err != nil {
		return err
	}
	var places []Place
	for _, hint := range hints {
		places = append(places, hint.Place())
	}
	slices.SortFunc(places, Place.Compare)
	err = h.dirty.mark(b, nowMillis, slices.Compact(places))
	h.noteDeleted()
	return err
}

func (h *Hints) noteDeleted() {
	h.deleted.note(allHints)
	h.examined.Store(false)
}

// compactHintBytes is how much disk space deleted hints must take to be worth a compaction.
const compactHintBytes = 1 << 20

// Compact frees the disk space of deleted hints, once no other hints are left. Pebble alone may never do so: their tombstones are
// small, and no later write falls between them.
func (h *Hints) Compact(ctx context.Context) (err error) {
	if h.examined.Swap(true) {
		return nil
	}
	defer func() {
		if err != nil {
			h.examined.Store(false)
		}
	}()
	lower, upper := []byte(allHints.lower), []byte(allHints.upper)
	if size, err := h.db.EstimateDiskUsage(lower, upper); err != nil || size < compactHintBytes {
		return readError(err)
	}
	pending := false
	if err := h.All(func(Hint) bool { pending = true; return false }); err != nil || pending {
		return err
	}
	return h.compact(ctx, lower, upper)
}

// deletions returns a batch that deletes hints.
func (h *Hints) deletions(hints []Hint) (*pebble.Batch, error) {
	b := h.db.NewBatch()
	for _, hint := range hints {
		if err := b.Delete(hintKey(hint.Target, hint.Seq), nil); err != nil {
			return nil, errors.Join(err, b.Close())
		}
	}
	return b, nil
}

// load continues the numbering of hints. It looks at the newest of each target only.
func (h *Hints) load() error {
	it, err := h.db.NewIter(&pebble.IterOptions{LowerBound: []byte{kindHint}, UpperBound: []byte{kindHint + 1}})
	if err != nil {
		return readError(err)
	}
	defer it.Close()
	for valid := it.Last(); valid; {
		target, seq, err := decodeHintKey(it.Key())
		if err != nil {
			return err
		}
		h.seq.Store(max(h.seq.Load(), seq))
		valid = it.SeekLT(hintKey(target, 0))
	}
	return readError(it.Error())
}
