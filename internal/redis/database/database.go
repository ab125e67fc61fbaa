// Package database maps the 16 databases of a Redis server, and its empty key, to the keys of one namespace. Database 0 has the keys as they
// are. Those of database 3 begin with "__db@3__:", which is also how kvctl and the other clients see them.
package database

import (
	"bytes"
	"slices"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Number is that of a database.
type Number uint8

// Count is how many there are.
const Count = 16

// The keys in [Begin, End) are no part of database 0, except for Begin itself, which stands for its empty key.
const (
	Begin = "__db@0__:"
	End   = "__db@:"
)

// Parse returns the database with a name such as 3.
func Parse(name string) (_ Number, ok bool) {
	n, err := strconv.Atoi(name)
	return Number(n), err == nil && 0 <= n && n < Count && strconv.Itoa(n) == name
}

// Prefix returns what all stored keys of the database begin with.
func (n Number) Prefix() []byte {
	if n == 0 {
		return nil
	}
	return append(strconv.AppendInt([]byte("__db@"), int64(n), 10), "__:"...)
}

// Stored returns the key of the namespace for a key of the database.
func (n Number) Stored(key []byte) []byte {
	switch {
	case n > 0:
		return append(n.Prefix(), key...)
	case len(key) == 0:
		return []byte(Begin)
	}
	return key
}

// StoredAll is Stored for several keys. The result may be the argument.
func (n Number) StoredAll(keys [][]byte) [][]byte {
	if n == 0 && !slices.ContainsFunc(keys, func(key []byte) bool { return len(key) == 0 }) {
		return keys
	}
	return topology.Convert(keys, n.Stored)
}

// Split is the inverse of Stored. It reports false for a key in [Begin, End) that belongs to no database.
func Split(stored []byte) (_ Number, key []byte, ok bool) {
	if string(stored) < Begin || string(stored) >= End {
		return 0, stored, true
	}
	name, key, found := bytes.Cut(stored[len("__db@"):], []byte("__:"))
	n, ok := Parse(string(name))
	return n, key, found && ok && (n > 0 || len(key) == 0)
}

// In reports whether a namespace has databases besides 0. With another partition rule, their prefixes would change the partitions of keys.
func In(ns *topology.Namespace) bool {
	return ns != nil && ns.HasHeads() && slices.Contains([]string{"none", "tag"}, ns.Partition.String())
}
