// Package function keeps the libraries of Redis functions: how a namespace stores them, and how a node finds the present code without
// reading it for each call. Package script runs the code, and package engine has the commands. See DESIGN.md.
package function

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/varint"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// MaxBytes bounds the encoding of a set. It fits into a transaction, and the loaded set fits into a Cache.
const MaxBytes = 2 << 20

// Library is a library as it is stored. It lists its functions, so that finding them runs no code.
type Library struct {
	Name, Code string
	Functions  []script.Function
}

// Set is the libraries of a namespace, by their names.
type Set map[string]*Library

// Sorted returns the libraries in the order of their names.
func (s Set) Sorted() []*Library {
	return slices.SortedFunc(maps.Values(s), func(a, b *Library) int { return strings.Compare(a.Name, b.Name) })
}

// Index returns the library of each function, by its name in lower case. The error is a reply of Redis: two libraries have the same function.
func (s Set) Index() (map[string]*Library, error) {
	index := map[string]*Library{}
	for _, library := range s.Sorted() {
		for _, f := range library.Functions {
			name := strings.ToLower(f.Name)
			if index[name] != nil {
				return nil, fmt.Errorf("ERR Function %s already exists", f.Name)
			}
			index[name] = library
		}
	}
	return index, nil
}

// The encoding is stored, so it must not change. It consists of uvarints, and of words, which are bytes after their length.
//
//	set       format; then each library: name, code, count of functions, each function
//	function  name, flags, count of descriptions (0 or 1), each description
const format = 1

// Encode returns the encoding of the set, or nil if that is empty.
func (s Set) Encode() []byte {
	if len(s) == 0 {
		return nil
	}
	b := []byte{format}
	for _, library := range s.Sorted() {
		b = varint.AppendBytes(b, []byte(library.Name))
		b = varint.AppendBytes(b, []byte(library.Code))
		b = binary.AppendUvarint(b, uint64(len(library.Functions)))
		for _, f := range library.Functions {
			b = varint.AppendBytes(b, []byte(f.Name))
			b = binary.AppendUvarint(b, uint64(f.Flags))
			if f.Description == nil {
				b = append(b, 0)
			} else {
				b = varint.AppendBytes(append(b, 1), []byte(*f.Description))
			}
		}
	}
	return b
}

// ErrDamaged means that something else than FUNCTION has written the record of the libraries. Its text is a reply of Redis.
var ErrDamaged = errors.New("ERR the stored libraries of this namespace are damaged: remove them with FUNCTION FLUSH, and load them again")

// Decode is the inverse of Set.Encode. The only error is ErrDamaged.
func Decode(b []byte) (Set, error) {
	s := Set{}
	if b == nil {
		return s, nil
	}
	in := varint.Reader{Rest: b}
	if in.Number() != format {
		return nil, ErrDamaged
	}
	for len(in.Rest) > 0 {
		library := &Library{Name: string(in.Bytes()), Code: string(in.Bytes())}
		for n := in.Number(); n > 0 && !in.Bad; n-- {
			f := script.Function{Name: string(in.Bytes()), Flags: script.Flags(in.Number())}
			if in.Number() != 0 {
				f.Description = new(string(in.Bytes()))
			}
			library.Functions = append(library.Functions, f)
		}
		s[library.Name] = library
	}
	if in.Bad {
		return nil, ErrDamaged
	}
	return s, nil
}

// Digest identifies the encoding of a set. It is nil for that of the empty set.
func Digest(encoded []byte) []byte {
	if encoded == nil {
		return nil
	}
	return fmt.Appendf(nil, "%x", sha256.Sum256(encoded))
}
