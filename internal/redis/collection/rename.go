package collection

import (
	"bytes"

	"github.com/cespare/xxhash/v2"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// The feed shows a RENAME as a deletion and a write. A note in the same transaction tells keyspace events what these were. It is a page that
// no collection has, and expires at once.

var noteID = make([]byte, partition.IDBytes)

// RenameNote returns the row that notes the renaming of a stored key.
func RenameNote(rule partition.Rule, from, to []byte) (key, value []byte) {
	return rule.PageKey(from, noteID, xxhash.Sum64(from)), append(varint.AppendBytes(nil, from), to...)
}

// IsNote reports whether a stored key is that of a note.
func IsNote(key []byte) bool { return bytes.HasPrefix(key, partition.PagePrefix(noteID)) }

// NotesEnd is the end of a range that has the keys of users and the notes, but no other pages.
func NotesEnd() []byte { return record.PrefixEnd(partition.PagePrefix(noteID)) }

// Renamed returns the keys in the value of a note.
func Renamed(note []byte) (from, to []byte) {
	in := varint.Reader{Rest: note}
	from = in.Bytes()
	return from, in.Rest
}
