package changelog

import (
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// A round may change a page of a collection many times, each time by a few bytes. So the note of a row in a partition has each value as a
// delta from the next one. A delta is a series of: new bytes after their length, then the offset and the length of bytes to copy.

// minCopy is the shortest run that is worth copying.
const minCopy = 8

// delta finds the runs that have the same distance from the beginning or from the end in both values. That covers one insertion or
// deletion, and any number of replacements.
func delta(value, base []byte) (b []byte) {
	literal := 0
	for i := 0; i < len(value); i++ {
		for _, from := range [...]int{i, i + len(base) - len(value)} {
			if uint(from) >= uint(len(base)) || value[i] != base[from] {
				continue
			}
			if n := commonPrefix(value[i:], base[from:]); n >= minCopy {
				b = binary.AppendUvarint(binary.AppendUvarint(varint.AppendBytes(b, value[literal:i]), uint64(from)), uint64(n))
				literal, i = i+n, i+n-1
				break
			}
		}
	}
	if literal < len(value) {
		b = varint.AppendBytes(b, value[literal:])
	}
	return b
}

func commonPrefix(a, b []byte) (n int) {
	most := min(len(a), len(b))
	for n+8 <= most && [8]byte(a[n:]) == [8]byte(b[n:]) {
		n += 8
	}
	for n < most && a[n] == b[n] {
		n++
	}
	return n
}

// patch is the inverse of delta. No byte of the base is copied more than twice, which bounds what a damaged delta yields.
func patch(delta, base []byte) (value []byte) {
	for in := (varint.Reader{Rest: delta}); len(in.Rest) > 0 && len(value) <= len(delta)+2*len(base); {
		value = append(value, in.Bytes()...)
		from := base[min(in.Number(), uint64(len(base))):]
		value = append(value, from[:min(in.Number(), uint64(len(from)))]...)
	}
	return value
}

// Compress replaces values by deltas, which versions without partitions cannot read. final is the value of the round's record.
func (n *Note) Compress(final []byte) {
	if n.deltas = n.inRecord; n.deltas {
		for i := len(n.Writes) - 2; i >= 0; i-- {
			n.Writes[i].Value, final = delta(n.Writes[i].Value, final), n.Writes[i].Value
		}
	}
}
