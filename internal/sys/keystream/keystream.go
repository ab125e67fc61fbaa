// Package keystream encrypts the bytes of a file so that any range can be decrypted alone: AES-256 in counter mode, with the offset as the
// counter. It hides bytes, and does not detect changes to them.
package keystream

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
)

// KeyBytes is the size of a key.
const KeyBytes = 32

// Stream is the key stream of one file. It is safe for concurrent use.
//
// Invariant, kept by callers: no two files have the same key, and no offset is encrypted twice.
type Stream struct{ block cipher.Block }

// New returns the stream of a key.
func New(key [KeyBytes]byte) Stream {
	block, err := aes.NewCipher(key[:])
	if err != nil {
		panic(err) // only for a key of another size
	}
	return Stream{block}
}

// From returns a cipher that begins at an offset. It both encrypts and decrypts.
func (s Stream) From(offset int64) cipher.Stream {
	var counter [aes.BlockSize]byte
	binary.BigEndian.PutUint64(counter[8:], uint64(offset/aes.BlockSize))
	stream := cipher.NewCTR(s.block, counter[:])
	skipped := counter[:offset%aes.BlockSize]
	stream.XORKeyStream(skipped, skipped)
	return stream
}

// Decrypt decrypts, in place, bytes that were read at an offset.
func (s Stream) Decrypt(b []byte, offset int64) { s.From(offset).XORKeyStream(b, b) }
