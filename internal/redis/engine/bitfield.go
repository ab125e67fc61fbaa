package engine

import (
	"bytes"
	"strings"
)

// field is an operation of BITFIELD.
type field struct {
	verb          int
	offset, width int
	signed        bool
	operand       int64
	overflow      string
}

const (
	getField = iota
	setField
	addToField
)

func bitfield(c *call) any {
	var fields []field
	for w, overflow := words(c.args[2:]), "wrap"; len(w) > 0; {
		if w.has("overflow", 1) {
			overflow = strings.ToLower(string(w.next()))
			require(overflow == "wrap" || overflow == "sat" || overflow == "fail", "ERR Invalid OVERFLOW type specified")
		} else {
			fields = append(fields, parseField(&w, overflow))
		}
	}
	return c.applyFields(fields)
}

func parseField(w *words, overflow string) field {
	const badType = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
	f := field{verb: choice(w.next(), "get", "set", "incrby"), overflow: overflow}
	require(len(*w) > 2 || len(*w) == 2 && f.verb == getField, ErrSyntax)
	kind := w.next()
	require(len(kind) > 0 && (kind[0] == 'i' || kind[0] == 'u') && string(kind) != "u64", badType)
	f.signed, f.width = kind[0] == 'i', integerIn(kind[1:], 1, 64, badType)
	if offset, inFields := bytes.CutPrefix(w.next(), []byte("#")); inFields {
		f.offset = bitOffset(offset, f.width)
	} else {
		f.offset = bitOffset(offset, 1)
	}
	if f.verb != getField {
		f.operand = int64(integer(w.next()))
	}
	return f
}

func (c *call) applyFields(fields []field) []any {
	size := 0
	for _, f := range fields {
		if f.verb != getField {
			size = max(size, (f.offset+f.width+7)/8)
		}
	}
	require(size == 0 || c.Name != "bitfield_ro", "ERR BITFIELD_RO only supports the GET subcommand")
	old := c.bitmap(c.args[1])
	b := c.grown(old, size)
	replies := each(fields, func(f field) any { return f.apply(b) })
	if !bytes.Equal(b, old) {
		c.putBitmap(c.args[1], b, Keep)
	}
	return replies
}

// wrap returns the number that the lowest bits are in the field's type.
func (f field) wrap(n uint64) int64 {
	spare := 64 - f.width
	if f.signed {
		return int64(n<<spare) >> spare
	}
	return int64(n << spare >> spare)
}

func (f field) apply(b bitmap) any {
	old, n := f.wrap(b.get(f.offset, f.width)), f.operand
	fits, up := true, n >= 0 || f.verb == setField && !f.signed
	switch f.verb {
	case getField:
		return old
	case addToField:
		n += old
		fits = n >= old == up
	}
	switch {
	case fits && n == f.wrap(uint64(n)):
	case f.overflow == "fail":
		return nil
	case f.overflow == "sat":
		if n = 0; f.signed { // the least number, which follows the greatest
			n = -1 << (f.width - 1)
		}
		if up {
			n--
		}
	}
	if b.set(f.offset, f.width, uint64(n)); f.verb == setField {
		return old
	}
	return f.wrap(uint64(n))
}
