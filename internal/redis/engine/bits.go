package engine

import (
	"math"
	"math/bits"
	"strings"
)

// bitmap is a string as a row of bits, the highest of each byte first. It is followed by zeros.
type bitmap []byte

const bytesPerStep = 2 << 10

// bitmap returns nil if the key has no value.
func (c *call) bitmap(key []byte) bitmap {
	value := c.text(key).Value
	c.budget.Step(len(value) / bytesPerStep)
	return value
}

// grown returns a copy with at least so many bytes.
func (c *call) grown(b bitmap, size int) bitmap {
	c.checkSize(size)
	out := make(bitmap, max(size, len(b)))
	copy(out, b)
	return out
}

func (c *call) putBitmap(key []byte, b bitmap, expiry Expiry) {
	require(!c.isCollection(b), "ERR the string would begin with the bytes that mark collections")
	c.put(key, b, expiry)
}

func (b bitmap) get(offset, width int) (n uint64) {
	for i := offset; i < offset+width; i++ {
		if n <<= 1; i/8 < len(b) {
			n |= uint64(b[i/8] >> (7 - i%8) & 1)
		}
	}
	return n
}

func (b bitmap) set(offset, width int, n uint64) {
	for i := offset + width - 1; i >= offset; i, n = i-1, n>>1 {
		b[i/8] = b[i/8]&^(0x80>>(i%8)) | byte(n&1)<<(7-i%8)
	}
}

func setrange(c *call) any {
	offset, patch := integer(c.args[2]), c.args[3]
	require(offset >= 0, "ERR offset is out of range")
	b := c.bitmap(c.args[1])
	if len(patch) > 0 {
		b = c.grown(b, max(offset, offset+len(patch)))
		copy(b[offset:], patch)
		c.putBitmap(c.args[1], b, Keep)
	}
	return len(b)
}

// bitOffset reads an offset that counts units of some bits.
func bitOffset(text []byte, unit int) int {
	return unit * integerIn(text, 0, math.MaxUint32/unit, "ERR bit offset is not an integer or out of range")
}

func getbit(c *call) any {
	offset := bitOffset(c.args[2], 1)
	return c.bitmap(c.args[1]).get(offset, 1) == 1
}

func setbit(c *call) any {
	offset, bit := bitOffset(c.args[2], 1), integerIn(c.args[3], 0, 1, "ERR bit is not an integer or out of range")
	return c.applyFields([]field{{verb: setField, offset: offset, width: 1, operand: int64(bit)}})[0]
}

// unitOf returns how many bits the indexes of a range count, which are followed by BYTE, BIT or nothing.
func unitOf(args words) int {
	if len(args) == 3 && choice(args[2], "byte", "bit") == 1 {
		return 1
	}
	return 8
}

// span returns the bits [from, to). Unlike in a list, a last index before the beginning means the first unit.
func (b bitmap) span(first, last, unit int) (from, to int) {
	length := 8 * len(b) / unit
	from, to = span(first, max(last, -length), length)
	return from * unit, to * unit
}

// bitRange reads the first and the last index of a range, which may both be missing, and their unit.
func bitRange(args words) (first, last, unit int) {
	require(len(args) <= 3, ErrSyntax)
	first, last = 0, -1
	if len(args) > 0 {
		first = integer(args[0])
	}
	unit = unitOf(args)
	if len(args) > 1 {
		last = integer(args[1])
	}
	return first, last, unit
}

func bitcount(c *call) any {
	first, last, unit := bitRange(c.args[2:])
	b, count := c.bitmap(c.args[1]), 0
	if last < first && first < 0 {
		return 0
	}
	for i, to := b.span(first, last, unit); i < to; {
		if i%8 == 0 && i+8 <= to {
			count, i = count+bits.OnesCount8(b[i/8]), i+8
		} else {
			count, i = count+int(b.get(i, 1)), i+1
		}
	}
	return count
}

func bitpos(c *call) any {
	bit := integer(c.args[2])
	require(bit == 0 || bit == 1, "ERR The bit argument must be 1 or 0.")
	args := c.args[3:]
	first, last, unit := bitRange(args)
	b := c.bitmap(c.args[1])
	if b == nil {
		return -bit
	}
	from, to := b.span(first, last, unit)
	if len(args) < 2 && from < to {
		to++ // the first of the zeros that follow
	}
	for i := from; i < to; i++ {
		if i/8 < len(b) && b[i/8] == byte(bit-1) {
			i |= 7
		} else if int(b.get(i, 1)) == bit {
			return i
		}
	}
	return -1
}

// bitTally has, for the bits of one byte, what the operations of BITOP need to know of their sources.
type bitTally struct {
	// first has the bits of the first source, and others those that one of the other sources has.
	first, others byte
	// all has the bits that each source has, odd those that an odd number of them have, and several those that more than one has.
	all, odd, several byte
}

func (t *bitTally) add(b byte) {
	t.several |= (t.first | t.others) & b
	t.others |= b
	t.all &= b
	t.odd ^= b
}

var bitOperations = map[string]func(bitTally) byte{
	"AND":   func(t bitTally) byte { return t.all },
	"OR":    func(t bitTally) byte { return t.first | t.others },
	"XOR":   func(t bitTally) byte { return t.odd },
	"NOT":   func(t bitTally) byte { return ^t.first },
	"DIFF":  func(t bitTally) byte { return t.first &^ t.others },
	"DIFF1": func(t bitTally) byte { return t.others &^ t.first },
	"ANDOR": func(t bitTally) byte { return t.first & t.others },
	"ONE":   func(t bitTally) byte { return t.odd &^ t.several },
}

func (b bitmap) byteAt(i int) byte {
	if i < len(b) {
		return b[i]
	}
	return 0
}

func bitop(c *call) any {
	name, keys := strings.ToUpper(string(c.args[1])), c.args[3:]
	operation := bitOperations[name]
	require(operation != nil, ErrSyntax)
	switch name {
	case "NOT":
		require(len(keys) == 1, "ERR BITOP NOT must be called with a single source key.")
	case "DIFF", "DIFF1", "ANDOR":
		require(len(keys) > 1, "ERR BITOP "+name+" must be called with at least two source keys.")
	}
	sources, size := make([]bitmap, len(keys)), 0
	for i, key := range keys {
		sources[i] = c.bitmap(key)
		size = max(size, len(sources[i]))
	}
	out := c.grown(nil, size)
	for i := range out {
		first := sources[0].byteAt(i)
		t := bitTally{first: first, all: first, odd: first}
		for _, b := range sources[1:] {
			t.add(b.byteAt(i))
		}
		out[i] = operation(t)
		if i%bytesPerStep == 0 {
			c.budget.Step(len(sources))
		}
	}
	if len(out) > 0 {
		c.putBitmap(c.args[2], out, Expiry{})
	} else if c.exists(c.args[2]) {
		c.put(c.args[2], nil, Never)
	}
	return len(out)
}
