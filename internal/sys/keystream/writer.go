package keystream

import (
	"crypto/cipher"
	"io"
	"slices"
)

// maxBufferBytes bounds the memory of a writer. Larger writes are passed on in parts.
const maxBufferBytes = 256 << 10

// Writer encrypts a file from its start. After a failed write it refuses all others: it is unknown how much of the stream that one has used.
type Writer struct {
	to     io.Writer
	stream cipher.Stream
	buffer []byte
	failed error
}

// Writer returns the writer of the stream's file.
func (s Stream) Writer(to io.Writer) *Writer { return &Writer{to: to, stream: s.From(0)} }

// Write leaves b unchanged.
func (w *Writer) Write(b []byte) (written int, _ error) {
	for written < len(b) && w.failed == nil {
		size := min(len(b)-written, maxBufferBytes)
		w.buffer = slices.Grow(w.buffer[:0], size)[:size]
		w.stream.XORKeyStream(w.buffer, b[written:written+size])
		var n int
		n, w.failed = w.to.Write(w.buffer)
		written += n
	}
	return written, w.failed
}
