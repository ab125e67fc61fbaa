// Package collection stores Redis' hashes, sets, lists, sorted sets and streams as B+ trees in the rows of a partition. The value of the key
// has the roots, and each page is a row. The package knows neither commands nor rounds: its caller reads and writes the rows at one moment.
// See DESIGN.md.
//
// As in a recursive parser, a failure is a panic, which Catch turns into an error.
package collection

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/btree"
	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// Type is the type of a value. The numbers are part of the format.
type Type uint8

// The types.
const (
	TypeString Type = iota
	TypeList
	TypeSet
	TypeSortedSet
	TypeHash
	TypeStream
)

// String returns the name that the command TYPE has for a type.
func (t Type) String() string {
	return [...]string{"string", "list", "set", "zset", "hash", "stream"}[t]
}

// Store has the pages. It reports failures with Fail.
type Store interface {
	// Page returns nil if there is none.
	Page(key []byte) []byte
	// SetPage deletes the page if it is nil.
	SetPage(key, page []byte)
}

// Creator is a Store that is quicker if it knows that a page is new.
type Creator interface {
	// Create precedes SetPage for a page that has never existed.
	Create(key []byte)
}

type failure struct{ error }

// Fail ends the function that has deferred Catch.
func Fail(err error) { panic(failure{err}) }

// ErrDamaged is the failure of a collection whose rows do not fit together.
var ErrDamaged = errors.New("the collection is damaged: restore it from a backup, or delete its key")

// Catch stores the error of Fail. It must be deferred.
func Catch(err *error) {
	switch cause := recover().(type) {
	case nil:
	case failure:
		*err = cause.error
	default:
		if *err = ErrDamaged; cause != btree.ErrDamaged {
			panic(cause)
		}
	}
}

// Space is a namespace during one command.
type Space struct {
	Store Store
	Rule  partition.Rule
	// Database is that of the keys.
	Database database.Number
	*Budget
	// Flushed is set once pages have been written before Save.
	Flushed bool
}

// Collection is a collection of any type. Changes stay in memory until Save, or until they are many.
type Collection struct {
	Type Type
	// Event names the last change, as a keyspace event of Redis. Spaces separate several events.
	Event string

	space *Space
	key   []byte
	// Each type says what it keeps in these.
	trees   [3]btree.Tree
	numbers [5]uint64
	pages   pages
	// namesDropped is set if Reclaim has changed a tree.
	namesDropped bool
	// expiriesChanged is set if the tree byExpiry has changed since the hash was opened or saved.
	expiriesChanged bool
	// endsAt is when the stored hash ends, or 0. timer is the key of its timer, or nil.
	endsAt int64
	timer  []byte
}

// New returns an empty collection for a key.
func (s *Space) New(key []byte, t Type) *Collection {
	c := &Collection{Type: t, space: s, key: key}
	c.clear()
	return c
}

// clear empties the collection in O(1). Its pages are left to the sweeper.
func (c *Collection) clear() {
	c.pages = pages{of: c}
	for i := range c.trees {
		c.trees[i] = btree.Tree{Pages: &c.pages}
	}
}

// The body of the compound value consists of uvarints, and of bytes after their length:
//
//	type, event, last page number, five numbers, and for each of three trees its length and its root
//
// In a hash whose fields expire, a partition.Lifespan precedes them.

// Describe returns the type and the event of a value of a namespace with heads. The event of a string is empty.
func Describe(value []byte) (_ Type, event string) {
	lifespan, body, _ := partition.CutLifespan(partition.CompoundOf(value).Body)
	in := varint.Reader{Rest: body}
	t := Type(min(in.Number(), uint64(TypeStream)))
	switch {
	case !lifespan.Retimed:
		return t, string(in.Bytes())
	case lifespan.KeyExpiresAt == 0:
		return t, "persist"
	}
	return t, "expire"
}

// WithEvent returns a value with another event.
// REQUIRES: it is compound.
func WithEvent(value []byte, event string) []byte {
	c := partition.CompoundOf(value)
	lifespan, body, hasLifespan := partition.CutLifespan(c.Body)
	in := varint.Reader{Rest: body}
	t, _ := in.Number(), in.Bytes()
	c.Body = nil
	if hasLifespan {
		c.Body = partition.Lifespan{EndsAt: lifespan.EndsAt}.Append(nil)
	}
	c.Body = append(varint.AppendBytes(append(c.Body, byte(t)), []byte(event)), in.Rest...)
	return c.Encode()
}

// maxLen is more than a partition can hold, and keeps sums of lengths from overflowing.
const maxLen = 1 << 40

// Open returns the collection that is the value of a key.
func (s *Space) Open(key, value []byte) *Collection {
	compound := partition.CompoundOf(value)
	lifespan, body, _ := partition.CutLifespan(compound.Body)
	in := varint.Reader{Rest: body}
	c := s.New(key, Type(in.Number()))
	c.Event, c.pages.id, c.pages.last = string(in.Bytes()), compound.ID, in.Number()
	c.pages.lastStored = c.pages.last
	for i := range c.numbers {
		c.numbers[i] = in.Number()
	}
	for i := range c.trees {
		c.trees[i].Len, c.trees[i].Root = int(min(in.Number(), maxLen)), in.Bytes()
	}
	if in.Bad || c.Type == TypeString || c.Type > TypeStream || c.Paged() != (compound.ID != nil) {
		Fail(ErrDamaged)
	}
	if lifespan.Limited {
		c.endsAt = lifespan.EndsAt
	}
	c.timer = c.wantedTimer()
	return c
}

// Save writes the pages that have changed, and returns the value of the key. That is nil if the collection has ceased to exist.
func (c *Collection) Save() []byte {
	length := c.Len()
	c.saveExpiries(length > 0)
	c.pages.save()
	if length == 0 && c.Type != TypeStream {
		return nil
	}
	label := append(append(append(make([]byte, 0, 32), '('), c.Type.String()...), " of "...)
	b := make([]byte, 0, 96)
	if c.HasExpiries() {
		b = c.lifespan().Append(b)
	}
	b = binary.AppendUvarint(varint.AppendBytes(append(b, byte(c.Type)), []byte(c.Event)), c.pages.last)
	for _, n := range c.numbers {
		b = binary.AppendUvarint(b, n)
	}
	b = partition.Compound{Label: append(strconv.AppendInt(label, int64(length), 10), ')'), ID: c.pages.id, Body: b}.Encode()
	b = slices.Grow(b, len(c.trees[0].Root)+len(c.trees[1].Root)+len(c.trees[2].Root)+32)
	for _, t := range c.trees {
		b = varint.AppendBytes(binary.AppendUvarint(b, uint64(t.Len)), t.Root)
	}
	return b
}

// Key returns the key of the collection.
func (c *Collection) Key() []byte { return c.key }

func (c *Collection) storedKey() []byte { return c.space.Database.Stored(c.key) }

// Len returns the number of members.
func (c *Collection) Len() int {
	if c.Type == TypeList {
		return c.trees[front].Len + c.trees[middle].Len + c.trees[back].Len
	}
	if c.Type == TypeSortedSet {
		return c.trees[byScore].Len
	}
	if c.HasExpiries() {
		return c.trees[byName].Len + c.volatileLen()
	}
	return c.trees[0].Len
}

// Paged reports whether the collection is too large for the value of its key.
func (c *Collection) Paged() bool {
	return c.trees[0].Paged() || c.trees[1].Paged() || c.trees[2].Paged()
}

// entries is Range of a tree, for a caller that keeps what it gets.
func (c *Collection) entries(tree, from, to int, reverse bool) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for key, value := range c.trees[tree].Range(from, to, reverse) {
			if c.space.Hold(len(key) + len(value)); !yield(key, value) {
				return
			}
		}
	}
}

// Copy returns a copy for another key, which may be in another database, in O(n).
func (c *Collection) Copy(to *Space, key []byte) *Collection {
	out := to.New(key, c.Type)
	out.numbers, out.expiriesChanged = c.numbers, c.HasExpiries()
	for i := range c.trees {
		out.trees[i].Load(func(yield func(key, value []byte) bool) {
			for key, value := range c.trees[i].Range(0, c.trees[i].Len, false) {
				gone := (i == byName && Table{c}.isStale(key, value)) || c.isExpiredEntry(i, key, value)
				if !gone && !yield(key, value) {
					return
				}
			}
		})
	}
	return out
}

// SizeBytes estimates the size of the collection from some of its entries.
func (c *Collection) SizeBytes() (size int) {
	const samples = 16
	for i := range c.trees {
		t, sum := &c.trees[i], 0
		n := min(t.Len, samples)
		for sample := range n {
			key, value := t.At(sample * t.Len / n)
			sum += len(key) + len(value) + 2
		}
		size += sum * t.Len / max(n, 1)
	}
	return size
}

// Move is Copy for a caller that deletes the old key. Within a partition, it takes O(1).
func (c *Collection) Move(to *Space, key []byte) *Collection {
	if _, together := c.space.Rule.OfAll([][]byte{c.storedKey(), to.Database.Stored(key)}); !together {
		return c.Copy(to, key)
	}
	c.space, c.key = to, key
	if c.Paged() {
		c.pages.Write(partition.OwnerPage, bytes.Clone(c.storedKey()))
	}
	return c
}

// cut splits a key or value whose first part has a fixed length.
func cut(b []byte, length int) (fixed, rest []byte) {
	if len(b) < length {
		Fail(ErrDamaged)
	}
	return b[:length], b[length:]
}
