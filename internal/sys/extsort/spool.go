package extsort

import (
	"fmt"
	"os"

	"github.com/kvasirdb/kvasir/internal/sys/tempfile"
)

// TempDir returns a directory on a disk in which temporary files can take some bytes, and how many it has free. If there is none, it
// returns "". Unless it is "", chosen is the only one that is tried.
func TempDir(chosen string, bytes int64) (dir string, free int64) {
	dirs := []string{chosen}
	if chosen == "" {
		if dirs[0] = os.TempDir(); os.Getenv("TMPDIR") == "" {
			dirs = append(dirs, "/var/tmp") // /tmp is often in memory
		}
	}
	for _, dir := range dirs {
		if s, err := NewSpool(dir, Codec{}); err == nil {
			s.Close()
			if free := diskSpace(dir); free >= bytes {
				return dir, free
			}
		}
	}
	return "", 0
}

// Codec compresses the blocks of temporary files. The zero value leaves them as they are.
type Codec struct {
	Seal, Open func([]byte) ([]byte, error)
}

// Spool is an encrypted temporary file of blocks.
type Spool struct {
	codec Codec
	file  *tempfile.File
}

// Block is where something is in a spool.
type Block struct {
	offset int64
	size   int
}

// NewSpool creates a spool in a directory, or in the usual one for "". Close must be called.
func NewSpool(dir string, codec Codec) (*Spool, error) {
	file, err := tempfile.Create(dir, "kvasir-sorting-*")
	if err != nil {
		return nil, err
	}
	return &Spool{codec: codec, file: file}, nil
}

// Write adds a block. After an error, the earlier ones can still be read.
func (s *Spool) Write(b []byte) (at Block, err error) {
	if s.codec.Seal != nil {
		b, err = s.codec.Seal(b)
	}
	at = Block{s.file.Size(), len(b)}
	if err == nil {
		_, err = s.file.Write(b)
	}
	return at, err
}

// Read returns a block in memory of its own. Its error wraps no other, so that nobody takes it for damage of lasting data.
func (s *Spool) Read(at Block) ([]byte, error) {
	b := make([]byte, at.size)
	_, err := s.file.ReadAt(b, at.offset)
	if err == nil && s.codec.Open != nil {
		b, err = s.codec.Open(b)
	}
	if err != nil {
		return nil, Unreadable(err)
	}
	return b, nil
}

// Unreadable returns the error for a block that cannot be read or decoded.
func Unreadable(cause error) error { return fmt.Errorf("cannot read a temporary file: %s", cause) }

// Close removes the file. It does nothing for nil.
func (s *Spool) Close() {
	if s != nil {
		_ = s.file.Close()
	}
}
