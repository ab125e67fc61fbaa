// Package varint reads and writes encodings that consist of uvarints, and of bytes that follow their length. It knows no format.
package varint

import "encoding/binary"

// AppendBytes appends b after its length.
func AppendBytes(dst, b []byte) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// Reader takes parts off an encoding. Once something is missing, Bad is set and all parts are zero.
type Reader struct {
	Rest []byte
	Bad  bool
}

// Number reads a uvarint.
func (r *Reader) Number() uint64 {
	v, n := binary.Uvarint(r.Rest)
	if n <= 0 {
		*r = Reader{Bad: true}
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// Bytes reads what AppendBytes has written. The result aliases the encoding, and is nil if it is empty.
func (r *Reader) Bytes() (b []byte) {
	switch n := r.Number(); {
	case n > uint64(len(r.Rest)):
		*r = Reader{Bad: true}
	case n > 0:
		b, r.Rest = r.Rest[:n:n], r.Rest[n:]
	}
	return b
}
