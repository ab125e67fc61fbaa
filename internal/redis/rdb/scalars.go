package rdb

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc64"
	"io"
	"strconv"
)

var jones = crc64.MakeTable(0x95ac9329ac4bc9b5)

// checksum continues the CRC of Redis, which inverts no bits.
func checksum(sum uint64, b []byte) uint64 { return ^crc64.Update(^sum, jones, b) }

// Read counts what it reads.
func (r *reader) Read(into []byte) (int, error) {
	n, err := r.in.Read(into)
	r.offset, r.sum = r.offset+int64(n), checksum(r.sum, into[:n])
	return n, err
}

func (r *reader) check(err error) {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		r.damaged("it ends too early")
	} else if err != nil {
		panic(failure{err})
	}
}

func (r *reader) byte() byte {
	b, err := r.in.ReadByte()
	r.check(err)
	r.offset, r.sum = r.offset+1, jones[byte(r.sum)^b]^r.sum>>8
	return b
}

// fixed reads n bytes. Many get their memory as they come.
func (r *reader) fixed(n uint64) []byte {
	if n > 1<<20 {
		var b bytes.Buffer
		_, err := io.CopyN(&b, r, int64(n))
		r.check(err)
		return b.Bytes()
	}
	b := make([]byte, n)
	_, err := io.ReadFull(r, b)
	r.check(err)
	return b
}

func (r *reader) millis() int64 { return int64(binary.LittleEndian.Uint64(r.fixed(8))) }

func (r *reader) length() uint64 { return r.lengthAfter(r.byte()) }

func (r *reader) lengthAfter(first byte) uint64 {
	switch {
	case first < 0x40:
		return uint64(first)
	case first < 0x80:
		return uint64(first&0x3f)<<8 | uint64(r.byte())
	case first == 0x80:
		return uint64(binary.BigEndian.Uint32(r.fixed(4)))
	case first != 0x81:
		r.damaged("a length has an unknown form")
	}
	return binary.BigEndian.Uint64(r.fixed(8))
}

func (r *reader) skipLengths(n int) {
	for range n {
		r.length()
	}
}

// MaxStringBytes is above the longest value that a cluster can be set to take. Longer strings are left out.
const MaxStringBytes = 17 << 20

// bytes reads a string. It is nil if that is too long.
func (r *reader) bytes() []byte {
	first := r.byte()
	if 0xc0 <= first && first <= 0xc2 {
		return strconv.AppendInt(nil, signed(r.fixed(1<<(first&3))), 10)
	}
	var stored, size uint64
	if first == 0xc3 {
		stored, size = r.length(), r.length()
	} else {
		stored = r.lengthAfter(first)
		size = stored
	}
	if max(stored, size) > MaxStringBytes {
		_, err := io.CopyN(io.Discard, r, int64(min(stored, 1<<62)))
		r.check(err)
		r.piece.Lacks = fmt.Sprintf("it has a string of %d bytes, and no cluster accepts more than 16 MiB", size)
		return nil
	}
	if first == 0xc3 {
		return r.expand(r.fixed(stored), int(size))
	}
	return r.fixed(stored)
}

func (r *reader) text() string { return string(r.bytes()) }

// signed reads a number of up to eight bytes, the lowest first.
func signed(b []byte) int64 {
	var all [8]byte
	copy(all[8-len(b):], b)
	return int64(binary.LittleEndian.Uint64(all[:])) >> (64 - 8*len(b))
}

// expand undoes the compression of LZF.
func (r *reader) expand(packed []byte, size int) []byte {
	out := make([]byte, 0, min(size, 4*len(packed)))
	for in := (cursor{r, packed}); len(in.rest) > 0 && len(out) <= size; {
		control := int(in.take(1)[0])
		if control < 32 {
			out = append(out, in.take(control+1)...)
			continue
		}
		n := control >> 5
		if n == 7 {
			n += int(in.take(1)[0])
		}
		from := len(out) - (control&31)<<8 - int(in.take(1)[0]) - 1
		if from < 0 {
			r.damaged("a compressed string refers to bytes before its beginning")
		}
		for i := range n + 2 { // the copy may overlap its source
			out = append(out, out[from+i])
		}
	}
	if len(out) != size {
		r.damaged("a compressed string has another length than it says")
	}
	return out
}

// cursor reads bytes that are in memory.
type cursor struct {
	*reader
	rest []byte
}

func (c *cursor) take(n int) []byte {
	if n < 0 || n > len(c.rest) {
		c.damaged("a part of a value is longer than the value")
	}
	taken := c.rest[:n]
	c.rest = c.rest[n:]
	return taken
}
