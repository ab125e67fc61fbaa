package collection

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"iter"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// Table is a hash, a set or a sorted set, whose members it finds by name. They are in the order of a hash of their names. So the keys of
// inner nodes are short however long the names are, and a number can be the cursor of a scan.
//
//	byName   hash(4) name → for a hash: sequence number, value; for a sorted set: score(8)
//	byScore  score(8) name; only for a sorted set
type Table struct{ *Collection }

const (
	byName = iota
	byScore

	hashBytes, scoreBytes = 4, 8
	// lastSequence is the index of the last sequence number among Collection.numbers.
	lastSequence = 0
)

// Member is a member of a table.
type Member struct {
	Name []byte
	// Value is that of a field of a hash.
	Value []byte
	// Score is 1 outside sorted sets.
	Score    float64
	sequence uint64
}

func nameKey(name []byte) []byte {
	return append(binary.BigEndian.AppendUint32(make([]byte, 0, hashBytes+len(name)), uint32(xxhash.Sum64(name))), name...)
}

// scoreKey returns bytes that have the order of the scores, and then of the names.
func scoreKey(score float64, name []byte) []byte {
	bits := math.Float64bits(score) | 1<<63 // -0 is 0
	if score < 0 {
		bits = ^bits
	}
	return append(binary.BigEndian.AppendUint64(make([]byte, 0, scoreBytes+len(name)), bits), name...)
}

func fromScoreKey(key []byte) Member {
	score, name := cut(key, scoreBytes)
	bits := binary.BigEndian.Uint64(score)
	if bits>>63 == 0 {
		return Member{Name: name, Score: math.Float64frombits(^bits)}
	}
	return Member{Name: name, Score: math.Float64frombits(bits &^ (1 << 63))}
}

func (t Table) decode(key, value []byte) Member {
	m := Member{Score: 1}
	switch _, m.Name = cut(key, hashBytes); t.Type {
	case TypeSortedSet:
		m.Score = fromScoreKey(value).Score
	case TypeHash:
		in := varint.Reader{Rest: value}
		m.sequence = in.Number()
		m.Value = in.Rest
	}
	return m
}

// Get returns the member with a name.
func (t Table) Get(name []byte) (_ Member, found bool) {
	t.space.Step()
	key := nameKey(name)
	if value, found := t.trees[byName].Get(key); found {
		return t.decode(key, value), true
	}
	return Member{}, false
}

// Has reports whether there is a member with a name.
func (t Table) Has(name []byte) bool {
	_, found := t.Get(name)
	return found
}

// Put adds or replaces a member, and reports whether it is new.
func (t Table) Put(m Member) (added bool) {
	old, found := t.Get(m.Name)
	var value []byte
	switch t.Type {
	case TypeSortedSet:
		if found && !mutant.On("old-score-stays") {
			t.trees[byScore].Delete(scoreKey(old.Score, m.Name))
		}
		key := scoreKey(m.Score, m.Name)
		t.trees[byScore].Put(key, nil)
		value = key[:scoreBytes]
	case TypeHash:
		if !found {
			t.numbers[lastSequence]++
			old.sequence = t.numbers[lastSequence]
		}
		value = append(binary.AppendUvarint(nil, old.sequence), m.Value...)
	}
	t.trees[byName].Put(nameKey(m.Name), value)
	return !found
}

// Delete removes the member with a name, and reports whether there was one.
func (t Table) Delete(name []byte) bool {
	if t.Type == TypeSortedSet {
		if old, found := t.Get(name); found {
			t.trees[byScore].Delete(scoreKey(old.Score, name))
		}
	}
	return t.trees[byName].Delete(nameKey(name))
}

// At returns one member for each index below Len.
func (t Table) At(index int) Member {
	t.space.Step()
	return t.decode(t.trees[byName].At(index))
}

// All yields all members, in no useful order.
func (t Table) All() iter.Seq[Member] {
	return func(yield func(Member) bool) {
		for key, value := range t.entries(byName, 0, t.Len(), false) {
			if !yield(t.decode(key, value)) {
				return
			}
		}
	}
}

// scanBytes is after how many bytes a scan returns, whatever its count.
const scanBytes = 1 << 20

// Scan returns about count members from a cursor on, and the next cursor. The first one is 0, and so is the one after the last member.
func (t Table) Scan(cursor uint32, count int) (members []Member, next uint32) {
	size := 0
	for key, value := range t.entries(byName, t.trees[byName].Rank(binary.BigEndian.AppendUint32(nil, cursor)), t.Len(), false) {
		m := t.decode(key, value)
		if next = binary.BigEndian.Uint32(key); next != cursor && (len(members) >= count || size >= scanBytes) {
			return members, next
		}
		members, cursor, size = append(members, m), next, size+len(key)+len(value)
	}
	return members, 0
}

// Sort puts members into the order that small collections have in Redis, on which programs rely: fields as they were added, whole
// numbers by value, and members of sorted sets by rank.
func (t Type) Sort(members []Member) {
	slices.SortFunc(members, func(a, b Member) int {
		if t != TypeSet {
			return cmp.Or(cmp.Compare(a.sequence, b.sequence), cmp.Compare(a.Score, b.Score), bytes.Compare(a.Name, b.Name))
		}
		return cmp.Or(cmp.Compare(signOf(a.Name)*len(a.Name), signOf(b.Name)*len(b.Name)), signOf(a.Name)*bytes.Compare(a.Name, b.Name))
	})
}

func signOf(number []byte) int {
	if len(number) > 0 && number[0] == '-' {
		return -1
	}
	return 1
}

// SortedSet is a table whose members have ranks.
type SortedSet struct{ Table }

// Rank returns how many members come before one with a score and a name.
func (z SortedSet) Rank(score float64, name []byte) int {
	return z.trees[byScore].Rank(scoreKey(score, name))
}

// Range returns the members with ranks in [from, to).
func (z SortedSet) Range(from, to int, reverse bool) (members []Member) {
	for key := range z.entries(byScore, from, to, reverse) {
		members = append(members, fromScoreKey(key))
	}
	return members
}

// DeleteRange removes the members with ranks in [from, to).
func (z SortedSet) DeleteRange(from, to int) {
	if to-from > max(z.Len()/2, rebuildAbove) {
		kept := append(z.Range(0, from, false), z.Range(to, z.Len(), false)...)
		z.clear()
		for _, m := range kept {
			z.Put(m)
		}
		return
	}
	for _, m := range z.Range(from, to, false) {
		z.trees[byName].Delete(nameKey(m.Name))
	}
	z.trees[byScore].DeleteRange(from, to)
}
