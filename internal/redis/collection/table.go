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
//
// The fields of a hash that expire are elsewhere: see fields.go.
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
	// ExpiresAt is when a field expires, in milliseconds since 1970 by the time of the cluster, or 0 for never.
	ExpiresAt int64
	// Score is 1 outside sorted sets.
	Score    float64
	sequence uint64
}

func hashOf(name []byte) uint32 { return uint32(xxhash.Sum64(name)) }

func nameKey(name []byte) []byte {
	return append(binary.BigEndian.AppendUint32(make([]byte, 0, hashBytes+len(name)), hashOf(name)), name...)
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

// complete returns the tree that has each member and nothing else.
func (t Table) complete() int {
	if t.Type == TypeSortedSet {
		return byScore
	}
	return byName
}

func (t Table) decodeComplete(key, value []byte) Member {
	if t.Type == TypeSortedSet {
		return fromScoreKey(key)
	}
	return t.decode(key, value)
}

// Get returns the member with a name.
func (t Table) Get(name []byte) (_ Member, found bool) {
	m, found := t.stored(nameKey(name))
	if m.ExpiresAt != 0 && t.hasExpired(m.ExpiresAt) {
		return Member{}, false
	}
	return m, found
}

// stored is Get for a key of byName, but it also returns a field that has expired.
func (t Table) stored(key []byte) (_ Member, found bool) {
	t.space.Step(1)
	if value, found := t.trees[byName].Get(key); found && !t.isStale(key, value) {
		return t.decode(key, value), true
	}
	return t.getVolatile(key)
}

// Has reports whether there is a member with a name.
func (t Table) Has(name []byte) bool {
	_, found := t.Get(name)
	return found
}

// Put adds or replaces a member, and reports whether it is new.
func (t Table) Put(m Member) (added bool) {
	if t.Type == TypeHash {
		return t.putField(m)
	}
	old, found := t.Get(m.Name)
	var value []byte
	if t.Type == TypeSortedSet {
		if found && !mutant.On("old-score-stays") {
			t.trees[byScore].Delete(scoreKey(old.Score, m.Name))
		}
		key := scoreKey(m.Score, m.Name)
		t.trees[byScore].Put(key, nil)
		value = key[:scoreBytes]
	}
	t.trees[byName].Put(nameKey(m.Name), value)
	return !found
}

// Load fills an empty set or sorted set with different members, in O(n log n) and with full pages. It reorders them.
func (t Table) Load(members []Member) {
	if t.Type == TypeSortedSet {
		t.Type.Sort(members)
		t.trees[byScore].Load(func(yield func(key, value []byte) bool) {
			for i := 0; i < len(members) && yield(scoreKey(members[i].Score, members[i].Name), nil); i++ {
				t.space.Step(1)
			}
		})
	}
	for i := range members {
		members[i].sequence = uint64(hashOf(members[i].Name))
	}
	slices.SortFunc(members, func(a, b Member) int {
		if a.sequence != b.sequence {
			return cmp.Compare(a.sequence, b.sequence)
		}
		return bytes.Compare(a.Name, b.Name)
	})
	t.trees[byName].Load(func(yield func(key, value []byte) bool) {
		for _, m := range members {
			var value []byte
			if t.space.Step(1); t.Type == TypeSortedSet {
				value = scoreKey(m.Score, nil)
			}
			if !yield(nameKey(m.Name), value) {
				return
			}
		}
	})
}

// Clear removes all members.
func (t Table) Clear() {
	t.expiriesChanged = t.expiriesChanged || t.HasExpiries()
	t.clear()
}

// Delete removes the member with a name, and reports whether there was one.
func (t Table) Delete(name []byte) bool {
	if t.Type == TypeSortedSet {
		if old, found := t.Get(name); !found || !t.trees[byScore].Delete(scoreKey(old.Score, name)) {
			return false
		}
	}
	key := nameKey(name)
	if m, stored := t.getVolatile(key); stored && !t.hasExpired(m.ExpiresAt) {
		t.deleteVolatile(m)
		return true
	}
	return t.trees[byName].Delete(key)
}

// At returns one member for each index below Len.
func (t Table) At(index int) Member {
	if lasting := t.trees[byName].Len; t.HasExpiries() && index >= lasting {
		entry, _ := t.trees[byExpiry].At(t.trees[byExpiry].Len - 1 - (index - lasting))
		return t.indexed(entry)
	}
	key, value := t.trees[t.complete()].At(index)
	t.space.Hold(len(key) + len(value))
	return t.decodeComplete(key, value)
}

// All yields all members, in no useful order.
func (t Table) All() iter.Seq[Member] {
	return func(yield func(Member) bool) {
		for key, value := range t.entries(t.complete(), 0, t.trees[t.complete()].Len, false) {
			if !yield(t.decodeComplete(key, value)) {
				return
			}
		}
		if t.HasExpiries() {
			t.allVolatile()(yield)
		}
	}
}

// scanBytes is after how many bytes a scan returns, whatever its count.
const scanBytes = 1 << 20

// Scan returns about count members from a cursor on, and the next cursor. The first one is 0, and so is the one after the last member.
func (t Table) Scan(cursor uint32, count int) (members []Member, next uint32) {
	members, next = t.scanTree(byName, cursor, count)
	if !t.HasExpiries() {
		return members, next
	}
	// A field changes trees with its expiry, so the cursor has to pass over both together.
	others, otherNext := t.scanTree(volatile, cursor, count)
	if next == 0 || (otherNext != 0 && otherNext < next) {
		next = otherNext
	}
	return slices.DeleteFunc(append(members, others...), func(m Member) bool { return next != 0 && hashOf(m.Name) >= next }), next
}

// maxPassed is how many expired fields a scan passes over, besides its count.
const maxPassed = 1000

func (t Table) scanTree(tree int, cursor uint32, count int) (members []Member, next uint32) {
	size, passed := 0, 0
	for key, value := range t.entries(tree, t.trees[tree].Rank(binary.BigEndian.AppendUint32(nil, cursor)), t.trees[tree].Len, false) {
		hash, _ := cut(key, hashBytes)
		next = binary.BigEndian.Uint32(hash)
		if next != cursor && (len(members) >= count || size >= scanBytes || passed-maxPassed >= count) {
			return members, next
		}
		cursor, size = next, size+len(key)+len(value)
		switch {
		case t.isExpiredEntry(tree, key, value):
			passed++
		case tree == volatile:
			members = append(members, t.decodeVolatile(key, value))
		case !t.isStale(key, value):
			members = append(members, t.decode(key, value))
		}
	}
	return members, 0
}

// Sort puts members into the order that small collections have in Redis, on which programs rely: fields as they were added, whole
// numbers by value, and members of sorted sets by rank.
func (t Type) Sort(members []Member) {
	slices.SortFunc(members, func(a, b Member) int {
		if t != TypeSet {
			if order := cmp.Or(cmp.Compare(a.sequence, b.sequence), cmp.Compare(a.Score, b.Score)); order != 0 {
				return order
			}
			return bytes.Compare(a.Name, b.Name)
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
