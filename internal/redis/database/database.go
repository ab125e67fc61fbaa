// Package database maps the 16 databases of a Redis server, and its empty key, to the keys of one namespace. Those of database 3 begin with
// "__db@3__:", which is also how kvctl and the other clients see them.
//
// Database 0 has its keys as they are, unless they would be taken for something else. The empty key, and a key such as "__db@3__:k", are
// stored behind the prefix "__db@0__:". Keys that only look similar, such as "__db@9x", have no prefix, because releases have stored them so.
package database

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Number is that of a database, or Only or Verbatim.
type Number uint8

// Count is how many databases there are.
const Count = 16

const (
	// Only is database 0 of a namespace that has no others. There, "__db@3__:k" is an ordinary key.
	Only Number = Count + iota
	// Verbatim is for callers that name keys as they are stored, such as backups and the follower. They reach all databases.
	Verbatim
)

const (
	// Mark begins every prefix. A key that does not begin with it has none in database 0, unless it is empty.
	Mark   = "__db@"
	escape = Mark + "0__:"
	// Checkpoint is the stored key of the follower's progress. The stored keys that begin with it belong to no database, so Redis
	// clients do not see them.
	Checkpoint = escape + "follower"
	// Functions is the stored key of the libraries of functions, and FunctionsDigest that of their hash. They begin with Checkpoint,
	// because any other prefix would hide keys that users have stored. Their tag keeps them in one partition.
	Functions       = Checkpoint + ":{kvasir-functions}"
	FunctionsDigest = Functions + ":digest"
)

// Parse returns the database with a name such as 3.
func Parse(name string) (_ Number, ok bool) {
	n, err := strconv.Atoi(name)
	return Number(n), err == nil && 0 <= n && n < Count && strconv.Itoa(n) == name
}

// In reports whether a namespace has databases besides 0. With another partition rule, their prefixes would change the partitions of keys.
func In(ns *topology.Namespace) bool {
	return ns != nil && ns.HasHeads() && (ns.Partition.IsKeyspace() || ns.Partition.String() == "tag")
}

// Within returns Only for database 0 of a namespace that has no others, and otherwise n.
func (n Number) Within(ns *topology.Namespace) Number {
	if n == 0 && !In(ns) {
		return Only
	}
	return n
}

// Index returns the number that clients select.
func (n Number) Index() int {
	if n >= Count {
		return 0
	}
	return int(n)
}

// Prefix returns what all stored keys of the database begin with.
func (n Number) Prefix() []byte {
	if n.Index() == 0 {
		return nil
	}
	return append(strconv.AppendInt([]byte(Mark), int64(n), 10), "__:"...)
}

// PrefixOf returns what the stored keys begin with for all keys of the database that have a prefix. Other keys may begin so, too.
func (n Number) PrefixOf(prefix []byte) []byte {
	if n.Index() == 0 && bytes.HasPrefix(prefix, []byte(Mark)) {
		return []byte(Mark) // some of them are escaped, and others are not
	}
	return append(n.Prefix(), prefix...)
}

// Stored returns the key of the namespace for a key of the database.
func (n Number) Stored(key []byte) []byte {
	switch {
	case n.Index() > 0:
		return append(n.Prefix(), key...)
	case n.escapes(key):
		return append([]byte(escape), key...)
	}
	return key
}

// StoredAll is Stored for several keys. The result may be the argument.
func (n Number) StoredAll(keys [][]byte) [][]byte {
	if n.Index() == 0 && !slices.ContainsFunc(keys, n.escapes) {
		return keys
	}
	return topology.Convert(keys, n.Stored)
}

// escapes reports whether a key of database 0 needs the prefix, because as a stored key it already stands for something else.
func (n Number) escapes(key []byte) bool {
	if n == Verbatim {
		return len(key) == 0
	}
	for bytes.HasPrefix(key, []byte(escape)) && !IsInternal(key) {
		key = key[len(escape):]
	}
	in, _ := cutPrefix(key)
	return len(key) == 0 || IsInternal(key) || (in > 0 && n != Only)
}

// IsInternal reports whether a stored key belongs to no database, because Kvasir keeps something of its own there.
func IsInternal(stored []byte) bool { return bytes.HasPrefix(stored, []byte(Checkpoint)) }

// cutPrefix returns the database from 1 to 15 whose prefix a stored key has, and the rest. Without such a prefix it returns 0 and the key.
func cutPrefix(stored []byte) (Number, []byte) {
	if rest, marked := bytes.CutPrefix(stored, []byte(Mark)); marked {
		name, key, found := bytes.Cut(rest, []byte("__:"))
		if n, ok := Parse(string(name)); found && ok && n > 0 {
			return n, key
		}
	}
	return 0, stored
}

// Split is the inverse of Stored, for a key of any database in the same namespace as n. It reports false for an internal key.
func (n Number) Split(stored []byte) (index int, key []byte, ok bool) {
	if in, key := cutPrefix(stored); in > 0 && n != Only {
		return int(in), key, true
	}
	if n != Only {
		n = 0
	}
	if key, found := bytes.CutPrefix(stored, []byte(escape)); found && n.escapes(key) {
		return 0, key, true
	}
	return 0, stored, !IsInternal(stored)
}

// Split is Number.Split for a namespace that has databases.
func Split(stored []byte) (index int, key []byte, ok bool) { return Number(0).Split(stored) }

// Range is the stored keys from Start up to End, without End. A nil bound is no limit.
type Range struct{ Start, End []byte }

// Ranges returns those that have the stored keys of the database and no others, in order.
func (n Number) Ranges() []Range {
	if n.Index() > 0 {
		return []Range{{n.Prefix(), record.PrefixEnd(n.Prefix())}}
	}
	others := []Range{{[]byte(Checkpoint), record.PrefixEnd([]byte(Checkpoint))}}
	for other := Number(1); other < Count && n != Only; other++ {
		others = append(others, other.Ranges()...)
	}
	slices.SortFunc(others, func(a, b Range) int { return bytes.Compare(a.Start, b.Start) })
	own := []Range{{}}
	for _, other := range others {
		own[len(own)-1].End = other.Start
		own = append(own, Range{Start: other.End})
	}
	return own
}
