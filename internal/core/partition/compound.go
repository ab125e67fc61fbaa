package partition

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"regexp"

	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// Compound is a value that programs keep a data structure in. It may own pages: further rows of its partition, under reserved keys. Only
// namespaces with heads have compound values. Users can write neither, and see only the label.
//
//	mark(16) label id body, the middle two after their lengths
type Compound struct {
	// Label has the form "(list of 3)".
	Label []byte
	// ID is in the keys of the pages, and empty if there are none. An ID that no live value has is never used again.
	ID   []byte
	Body []byte
}

// compoundMark is neither text nor a pattern that a program would produce.
const compoundMark = "\xffKvasir\x00\x9c\x2e\xd7\x41\x8b\xf3\x65\x1a"

// IDBytes is the length of Compound.ID.
const IDBytes = 12

// OwnerPage is the number of the page whose value is the key of the compound value.
const OwnerPage = 0

// Encode returns the value.
func (c Compound) Encode() []byte {
	b := append(make([]byte, 0, len(compoundMark)+len(c.Label)+len(c.ID)+len(c.Body)+2), compoundMark...)
	return append(varint.AppendBytes(varint.AppendBytes(b, c.Label), c.ID), c.Body...)
}

// IsCompound reports whether a value of a namespace with heads is compound.
func IsCompound(value []byte) bool { return bytes.HasPrefix(value, []byte(compoundMark)) }

// CompoundOf decodes a value, which it aliases. The result is zero if that is plain or damaged.
func CompoundOf(value []byte) (c Compound) {
	if !IsCompound(value) {
		return c
	}
	in := varint.Reader{Rest: value[len(compoundMark):]}
	if c.Label, c.ID = in.Bytes(), in.Bytes(); len(c.ID) != 0 && len(c.ID) != IDBytes {
		return Compound{}
	}
	c.Body = in.Rest
	return c
}

// Shown returns a value of a namespace with heads as users see it.
func Shown(value []byte) []byte {
	if IsCompound(value) {
		return CompoundOf(value).Label
	}
	return value
}

// PlainType is the type of a plain value that has the form of a label.
const PlainType = "string"

// TypeOf returns what a node tells users beside Shown: the type of a compound value, PlainType, or "" for all other values.
func TypeOf(value []byte) string {
	switch {
	case IsCompound(value):
		return cmp.Or(LabelType(Shown(value)), "unknown")
	case MayBeLabel(value):
		return PlainType
	}
	return ""
}

var labelForm = regexp.MustCompile(`^\((hash|list|set|zset|stream) of \d+\)$`)

// MayBeLabel reports whether a value that a user sees may stand for a compound one.
func MayBeLabel(value []byte) bool {
	return len(value) > 0 && value[0] == '(' && labelForm.Match(value)
}

// LabelType returns the type that a label names, or "" for a value of another form.
func LabelType(value []byte) string {
	if !MayBeLabel(value) {
		return ""
	}
	return string(value[1:bytes.IndexByte(value, ' ')])
}

// PagePrefix returns what the keys of a value's pages begin with. Without an ID, it is for those of all values.
func PagePrefix(id []byte) []byte { return append([]byte(pagePrefix), id...) }

// PageKeyBytes is the length of the key of a page without its partition key.
const PageKeyBytes = len(pagePrefix) + IDBytes + 8

// PageKey returns the key of a page of the compound value of a key.
func (r Rule) PageKey(owner, id []byte, number uint64) []byte {
	partition, _ := r.Of(owner)
	key := append(append(make([]byte, 0, PageKeyBytes+len(partition)), pagePrefix...), id...)
	return append(binary.BigEndian.AppendUint64(key, number), partition...)
}

// IsPage reports whether a key of a namespace with heads is that of a page.
func IsPage(key []byte) bool {
	return len(key) >= PageKeyBytes && bytes.HasPrefix(key, []byte(pagePrefix))
}

// SplitPageKey is the inverse of PageKey.
// REQUIRES: IsPage.
func SplitPageKey(key []byte) (id []byte, number uint64) {
	return key[len(pagePrefix):][:IDBytes], binary.BigEndian.Uint64(key[PageKeyBytes-8:])
}
