package rdb

import (
	"encoding/binary"
	"strconv"
)

// Redis keeps small collections, and the parts of lists and streams, in single strings.

// packed reads the words in such a string.
type packed struct {
	cursor
	entry func(*packed) string
}

const packedEnd = 0xff

func (p *packed) more() bool { return len(p.rest) != 1 || p.rest[0] != packedEnd }

func (p *packed) word() string { return p.entry(p) }

func (p *packed) number() int64 {
	n, err := strconv.ParseInt(p.word(), 10, 64)
	if err != nil {
		p.damaged("a number is expected")
	}
	return n
}

func (p *packed) integer(size int) string { return strconv.FormatInt(signed(p.take(size)), 10) }

// open reads a string with a header of some size. One that is too long counts as empty.
func (r *reader) open(headerBytes int, entry func(*packed) string) *packed {
	p := &packed{cursor{r, r.bytes()}, entry}
	if p.rest == nil {
		p.rest = []byte{packedEnd}
	} else {
		p.take(headerBytes)
	}
	return p
}

func (r *reader) listpack() *packed { return r.open(6, (*packed).listpackEntry) }

func (p *packed) listpackEntry() (word string) {
	before := len(p.rest)
	switch first := p.take(1)[0]; {
	case first < 0x80:
		word = strconv.Itoa(int(first))
	case first < 0xc0:
		word = string(p.take(int(first & 0x3f)))
	case first < 0xe0:
		word = strconv.Itoa(int(int16(uint16(first)<<11|uint16(p.take(1)[0])<<3) >> 3))
	case first < 0xf0:
		word = string(p.take(int(first&0x0f)<<8 | int(p.take(1)[0])))
	case first == 0xf0:
		word = string(p.take(int(binary.LittleEndian.Uint32(p.take(4)))))
	case first <= 0xf4:
		word = p.integer([...]int{2, 3, 4, 8}[first-0xf1])
	default:
		p.damaged("an entry of a listpack has an unknown form")
	}
	p.take(backLengthBytes(before - len(p.rest)))
	return word
}

// backLengthBytes returns how many bytes repeat the size of a listpack's entry after it. The bounds are those of Redis.
func backLengthBytes(size int) int {
	for i, bound := range [...]int{128, 16383, 2097151, 268435455} {
		if size < bound {
			return i + 1
		}
	}
	return 5
}

func (r *reader) ziplist() *packed { return r.open(10, (*packed).ziplistEntry) }

func (p *packed) ziplistEntry() string {
	if p.take(1)[0] == 0xfe { // the size of the entry before
		p.take(4)
	}
	switch first := p.take(1)[0]; {
	case first < 0x40:
		return string(p.take(int(first)))
	case first < 0x80:
		return string(p.take(int(first&0x3f)<<8 | int(p.take(1)[0])))
	case first == 0x80:
		return string(p.take(int(binary.BigEndian.Uint32(p.take(4)))))
	case first >= 0xc0 && first&0x0f == 0:
		return p.integer([...]int{2, 4, 8, 3}[first>>4&3])
	case first == 0xfe:
		return p.integer(1)
	case first > 0xf0 && first < 0xfe:
		return strconv.Itoa(int(first&0x0f) - 1)
	}
	p.damaged("an entry of a ziplist has an unknown form")
	return ""
}

func (r *reader) intset() {
	in := &packed{cursor: cursor{r, r.bytes()}}
	if in.rest == nil {
		return
	}
	width := int(signed(in.take(4)))
	if count := signed(in.take(4)); width != 2 && width != 4 && width != 8 || count*int64(width) != int64(len(in.rest)) {
		r.damaged("a set of numbers has a wrong size")
	}
	for len(in.rest) > 0 {
		r.add(in.integer(width))
	}
}
