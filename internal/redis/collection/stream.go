package collection

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/btree"
)

// ID identifies an entry of a stream.
type ID struct{ Millis, Sequence uint64 }

// MaxID is the greatest ID.
var MaxID = ID{math.MaxUint64, math.MaxUint64}

// Compare returns -1, 0 or +1 as id is less than, equal to or greater than o.
func (id ID) Compare(o ID) int {
	return cmp.Or(cmp.Compare(id.Millis, o.Millis), cmp.Compare(id.Sequence, o.Sequence))
}

// Next returns the following ID. That of MaxID is zero.
func (id ID) Next() ID {
	sequence, carry := bits.Add64(id.Sequence, 1, 0)
	return ID{id.Millis + carry, sequence}
}

// Previous is the inverse of Next.
func (id ID) Previous() ID {
	sequence, borrow := bits.Sub64(id.Sequence, 1, 0)
	return ID{id.Millis - borrow, sequence}
}

// String writes an ID as Redis does.
func (id ID) String() string { return fmt.Sprintf("%d-%d", id.Millis, id.Sequence) }

const idBytes = 16

func (id ID) after(prefix []byte) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(slices.Clip(prefix), id.Millis), id.Sequence)
}

func cutID(b []byte) (_ ID, rest []byte) {
	id, rest := cut(b, idBytes)
	return ID{binary.BigEndian.Uint64(id), binary.BigEndian.Uint64(id[8:])}, rest
}

// ranks returns those of the keys that are a prefix and an ID in [first, last].
func ranks(t *btree.Tree, prefix []byte, first, last ID) (from, to int) {
	return t.Rank(first.after(prefix)), t.Rank(append(last.after(prefix), 0))
}

// Stream is a stream. Names in the middle of a key follow their lengths.
//
//	byID     ID → fields and values, each after its length
//	byGroup  'g' group → last ID, entries read; 1 if the group is timed
//	         'c' group consumer → when it was seen, when it was active
//	         'p' group ID → when and how often the entry was delivered; if the group is timed, its turn and whether it is released; consumer
//	         'q' group consumer ID
//	         't' group time(8) turn(8) → ID; only if the group is timed
//
// Producers has the third tree.
type Stream struct{ *Collection }

const (
	byID = iota
	byGroup
	byProducer
)

// History is what a stream remembers of entries that may be gone.
type History struct {
	Last, MaxDeleted ID
	Added            int
}

// History returns that of the stream.
func (s Stream) History() History {
	n := s.numbers
	return History{ID{n[0], n[1]}, ID{n[2], n[3]}, int(n[4])}
}

// SetHistory replaces that of the stream.
func (s Stream) SetHistory(h History) {
	s.numbers = [...]uint64{h.Last.Millis, h.Last.Sequence, h.MaxDeleted.Millis, h.MaxDeleted.Sequence, uint64(h.Added)}
}

// Entry is an entry of a stream. Words are its fields and values in turn.
type Entry struct {
	ID    ID
	Words [][]byte
}

// Add appends an entry.
// REQUIRES: its ID is above History.Last.
func (s Stream) Add(e Entry) {
	var value []byte
	for _, word := range e.Words {
		value = varint.AppendBytes(value, word)
	}
	s.trees[byID].Put(e.ID.after(nil), value)
	s.SetHistory(History{e.ID, s.History().MaxDeleted, s.History().Added + 1})
}

// Delete removes an entry, and reports whether there was one.
func (s Stream) Delete(id ID) bool {
	found := s.trees[byID].Delete(id.after(nil))
	if h := s.History(); found && id.Compare(h.MaxDeleted) > 0 {
		s.SetHistory(History{h.Last, id, h.Added})
	}
	return found
}

// Rank returns how many entries precede an ID.
func (s Stream) Rank(id ID) int { return s.trees[byID].Rank(id.after(nil)) }

// RankAfter returns how many entries do not follow an ID.
func (s Stream) RankAfter(id ID) int { return s.trees[byID].Rank(append(id.after(nil), 0)) }

// DeleteRange removes the entries with ranks in [from, to). Unlike Delete, it leaves the history as it is.
func (s Stream) DeleteRange(from, to int) { s.deleteRange(byID, from, to) }

// At returns the ID of the entry with a rank.
func (s Stream) At(rank int) ID {
	key, _ := s.trees[byID].At(rank)
	id, _ := cutID(key)
	return id
}

// First returns the ID of the first entry, or zero.
func (s Stream) First() ID {
	if s.Len() == 0 {
		return ID{}
	}
	return s.At(0)
}

// Has reports whether there is an entry with an ID.
func (s Stream) Has(id ID) bool {
	_, found := s.trees[byID].Get(id.after(nil))
	return found
}

// Find returns the entry with an ID.
func (s Stream) Find(id ID) (_ Entry, found bool) {
	for e := range s.Entries(id, id, false) {
		return e, true
	}
	return Entry{}, false
}

// Entries yields the entries in [first, last].
func (s Stream) Entries(first, last ID, reverse bool) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		from, to := ranks(&s.trees[byID], nil, first, last)
		for key, value := range s.entries(byID, from, to, reverse) {
			var e Entry
			e.ID, _ = cutID(key)
			for in := (varint.Reader{Rest: value}); len(in.Rest) > 0; s.space.Hold(0) {
				e.Words = append(e.Words, in.Bytes())
			}
			if !yield(e) {
				return
			}
		}
	}
}

// Range returns the entries in [first, last]: at most count, unless that is 0.
func (s Stream) Range(first, last ID, count int, reverse bool) (entries []Entry) {
	for e := range s.Entries(first, last, reverse) {
		entries = append(entries, e)
		if len(entries) == count {
			break
		}
	}
	return entries
}
