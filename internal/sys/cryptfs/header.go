package cryptfs

import (
	"bytes"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"slices"

	"github.com/kvasirdb/kvasir/internal/sys/keystream"
)

// An encrypted file begins with a header of one page, so that the pages of its content stay aligned. The header has two copies of a label:
// labelMagic, the index of the store key (4 bytes), a random salt, and a tag. The file's key and the tag are derived from the store key and
// the salt. So nobody can make a label without the store key, and no value in a plain file can pass for one.
const (
	headerBytes = 4096
	labelMagic  = "KVCRYPT1"
	saltBytes   = 32
	tagBytes    = 16
	saltAt      = len(labelMagic) + 4
	tagAt       = saltAt + saltBytes
	labelBytes  = tagAt + tagBytes
)

// labelOffsets are in different sectors.
var labelOffsets = []int64{0, headerBytes / 2}

// header is what the beginning of a file says.
type header struct {
	// valid is set if a store key of the directory decrypts the file. key is the index of that one, and stream the file's key stream.
	valid  bool
	key    int
	stream keystream.Stream
	// labelled is set if the file begins like an encrypted one, which may be of another directory.
	labelled bool
}

func (key storeKey) derive(salt []byte) (_ keystream.Stream, tag []byte) {
	derived, err := hkdf.Key(sha256.New, key[:], salt, "kvasir file", keystream.KeyBytes+tagBytes)
	if err != nil {
		panic(err) // only for a length that is out of range
	}
	return keystream.New([keystream.KeyBytes]byte(derived)), derived[keystream.KeyBytes:]
}

// newHeader returns the first page of a new file, and the file's key stream. The salt is random: numbers of files repeat on a cloned disk.
func (s *storeKeys) newHeader() ([]byte, keystream.Stream) {
	salt := make([]byte, saltBytes)
	rand.Read(salt)
	stream, tag := s.all[s.current()].derive(salt)
	label := slices.Concat([]byte(labelMagic), binary.BigEndian.AppendUint32(nil, uint32(s.current())), salt, tag)
	page := make([]byte, headerBytes)
	for _, at := range labelOffsets {
		copy(page[at:], label)
	}
	return page, stream
}

// readHeader reads the header of a file of some size. It never reads past the end, which the layers below would report as damage.
func (s *storeKeys) readHeader(f io.ReaderAt, size int64) (h header, failed error) {
	label := make([]byte, labelBytes)
	for _, at := range labelOffsets {
		if at+int64(labelBytes) > size {
			break
		}
		if n, err := f.ReadAt(label, at); n < labelBytes {
			failed = err
			continue
		}
		if !bytes.HasPrefix(label, []byte(labelMagic)) {
			continue
		}
		h.labelled = h.labelled || at == 0
		key := binary.BigEndian.Uint32(label[len(labelMagic):])
		if key >= uint32(len(s.all)) {
			continue
		}
		stream, tag := s.all[key].derive(label[saltAt:tagAt])
		if bytes.Equal(tag, label[tagAt:]) {
			return header{valid: true, key: int(key), stream: stream, labelled: true}, nil
		}
	}
	return h, failed
}
