package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/klauspost/compress/s2"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The head of a partition has all that its round has written, and so do the rows of that round in the log. They are stored once. The log
// gets one *entry* with the payload of the head, from which readers derive the rows. The head itself is stored as a *stub*, without its
// payload. Neither leaves this package: each read puts the payload back.
//
// Invariant: the store has the entry of each stub that is the present record of its key. They are written in one commit, and
// inlineHeads precedes each removal of entries.
//
// An entry has the key of a row, with the key of the head as its user key. Its content is
//
//	entryFormat(1) 0(1) slots(2) need(1) the payload, compressed with S2
//
// The rows of one round repeat their ballots, and mostly have similar keys and values. Few entries are ever read.
const (
	entryFormat    = 2
	entryHeaderLen = 5
)

// stubPayload is no valid encoding of rows, so a stub that escaped would be refused. It is less than any payload that is valid, so a whole
// head wins the join with its own stub.
var stubPayload = []byte{0}

var headPrefix = partition.HeadKey(nil)

// KeepsRounds reports whether KeepRounds was called. The log may be nil.
func (l *Log) KeepsRounds() bool { return l != nil && l.state.Load().rounds }

// KeepRounds allows writes with Write.IsRound for as long as the log exists. It returns when that is on disk.
func (l *Log) KeepRounds() error {
	if l.KeepsRounds() {
		return nil
	}
	return l.change(func(s *logState) { s.rounds = true })
}

// encodeRound sets the entry of a write with IsRound, and its stub.
// REQUIRES: the caller is within GC.applies until the write is visible.
func (l *Log) encodeRound(w *Write) {
	round, head := &w.Rows[0], w.Decoded
	w.entry = make([]byte, entryHeaderLen+s2.MaxEncodedLen(len(head.Payload)))
	w.entry[0], w.entry[4] = entryFormat, round.Need
	binary.BigEndian.PutUint16(w.entry[2:], round.Slots)
	compressed := s2.Encode(w.entry[entryHeaderLen:], head.Payload)
	w.entry = w.entry[:entryHeaderLen+len(compressed)]
	if round.Time > l.inlined.Last() {
		head.Payload = stubPayload
		w.stub = record.Encode(head)
	}
}

// addRound adds the entry of a write to its commit.
func (l *Log) addRound(c *Commit, w *Write) error {
	round := &w.Rows[0]
	if l.recent.wanted.Load() {
		rows, err := rowsOfRound(Row{round.Vnode, round.Time, round.Key, w.entry}, w.Decoded.Payload, func([]byte) bool { return true })
		if err != nil {
			return err
		}
		for _, row := range rows {
			c.followed = append(c.followed, followedRow{l, row})
		}
	}
	return c.batch.Set(appendRowKey(nil, l.namespace, round), w.entry, nil)
}

func isEntry(content []byte) bool { return len(content) > entryHeaderLen && content[0] == entryFormat }

func payloadOf(entry []byte) ([]byte, error) {
	payload, err := s2.Decode(nil, entry[entryHeaderLen:])
	if err != nil {
		return nil, fmt.Errorf("%w: entry of a round: %w", ErrCorrupt, err)
	}
	return payload, nil
}

// rowsOf returns the selected ones of the rows that a stored one stands for: itself, unless it is an entry.
func rowsOf(stored Row, selects func(key []byte) bool) ([]Row, error) {
	if !isEntry(stored.Content) {
		if !selects(stored.Key) {
			return nil, nil
		}
		return []Row{stored}, nil
	}
	payload, err := payloadOf(stored.Content)
	if err != nil {
		return nil, err
	}
	return rowsOfRound(stored, payload, selects)
}

// rowsOfRound returns the selected rows of an entry. They do not alias its payload.
func rowsOfRound(entry Row, payload []byte, selects func(key []byte) bool) ([]Row, error) {
	decoded, err := partition.SelectLogRows(entry.Vnode, record.Record{Version: record.Version{Time: entry.Time}, Payload: payload}, selects)
	if err != nil {
		return nil, fmt.Errorf("%w: entry of a round: %w", ErrCorrupt, err)
	}
	rows := make([]Row, len(decoded))
	for i := range decoded {
		row := &decoded[i]
		row.Slots, row.Need = binary.BigEndian.Uint16(entry.Content[2:]), entry.Content[4]
		both := row.AppendContent(append(make([]byte, 0, row.SizeBytes()), row.Key...))
		rows[i] = Row{row.Vnode, row.Time, both[:len(row.Key):len(row.Key)], both[len(row.Key):]}
	}
	return rows, nil
}

// decodeStub reports whether a key and a value of the store are those of a stub.
func decodeStub(key, value []byte) (stub record.Record, ok bool) {
	if len(key) < placeKeyLen || key[0] != kindRecord || !bytes.HasPrefix(key[placeKeyLen:], headPrefix) {
		return stub, false
	}
	stub, err := record.Decode(value)
	return stub, err == nil && stub.IsOpenHead() && bytes.Equal(stub.Payload, stubPayload)
}

// valueAt returns the value at which an iterator stands. In the place of a stub, it returns the whole head.
func valueAt(it *pebble.Iterator) ([]byte, error) {
	value, err := it.ValueAndErr()
	if err != nil {
		return nil, err
	}
	head, isStub := decodeStub(it.Key(), value)
	if !isStub {
		return value, nil
	}
	place, _ := decodePlace(it.Key()) // decodeStub has checked it
	round := changelog.NewRow(place.Vnode, it.Key()[placeKeyLen:], head, nil)
	key := appendRowKey(nil, place.Namespace, &round)
	// A clone reads the same state of the store, so it finds the entry even if the log has been trimmed since.
	entry, err := it.Clone(pebble.CloneOptions{IterOptions: &pebble.IterOptions{LowerBound: key, UpperBound: append(slices.Clip(key), 0)}})
	if err != nil {
		return nil, err
	}
	defer entry.Close()
	var content []byte
	if entry.First() {
		content, err = entry.ValueAndErr()
	}
	if err := errors.Join(err, entry.Error()); err != nil {
		return nil, err
	}
	if !isEntry(content) {
		return nil, fmt.Errorf("%w: the log has lost the rows of the head %q", ErrCorrupt, round.Key)
	}
	if head.Payload, err = payloadOf(content); err != nil {
		return nil, err
	}
	return record.Encode(head), nil
}

// getWhole is get for a key whose value may be a stub.
func (e *engine) getWhole(key []byte) (value []byte, err error) {
	err = e.each(key, append(slices.Clip(key), 0), func(_, found []byte) (bool, error) {
		value = bytes.Clone(found)
		return false, nil
	})
	if err == nil && value == nil {
		err = ErrNotFound
	}
	return value, err
}

// inlineHeads replaces the stubs up to a time by whole heads, so that their entries can be removed. It reports false if it has to be
// called again later, because a vnode is being filled or wiped.
func (l *Log) inlineHeads(upTo hlc.Timestamp) (done bool, _ error) {
	if !l.KeepsRounds() || mutant.On("stub-outlives-its-entry") {
		return true, nil
	}
	l.inlined.Observe(upTo)
	l.store.GC.applies.wait() // for those that have not seen it
	places, err := l.store.HeldBy(func(namespace uint32) bool { return namespace == l.namespace })
	if err != nil {
		return false, err
	}
	for _, p := range places {
		open, err := l.store.openHeadsOf(p)
		if err != nil {
			return false, err
		}
		for _, key := range open.upTo(upTo) {
			if done, err := l.store.inlineHead(newStoreKey(appendRecordKey(nil, p.Namespace, p.Vnode, key))); !done {
				return false, err
			}
		}
	}
	return true, nil
}

// inlineHead stores the present record of a key again. The write-ahead log keeps that ahead of the removal of its entry.
func (s *Store) inlineHead(key storeKey) (done bool, _ error) {
	var set stripeSet
	set.add(key.stripe())
	s.latches.lock(&set)
	defer s.latches.unlock(&set)
	if s.latches.suspended(key.bytes) { // the record may change although the latch is held
		return false, nil
	}
	whole, err := s.getWhole(key.bytes)
	if err == nil {
		err = s.commit(func() error { return s.db.Set(key.bytes, whole, pebble.NoSync) })
	}
	if err != nil && err != ErrNotFound {
		return false, fmt.Errorf("store the head %q whole: %w", key.bytes[placeKeyLen:], err)
	}
	return true, nil
}
