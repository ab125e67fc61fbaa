package pebbledir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"path/filepath"
	"regexp"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// checksumPrefix begins the name of the file that has the checksum of another one. Pebble's number of that file follows.
const checksumPrefix = "CHECKSUM-"

// checkedName matches the files that have a checksum, and finds their numbers.
var checkedName = regexp.MustCompile(`^(?:([0-9]+)\.log|(?:MANIFEST|OPTIONS)-([0-9]+))$`)

// checksumPath returns the path of a file's checksum, or "" if such files have none.
func checksumPath(path string) string {
	match := checkedName.FindStringSubmatch(filepath.Base(path))
	if match == nil {
		return ""
	}
	return filepath.Join(filepath.Dir(path), checksumPrefix+match[1]+match[2])
}

// checksum describes the first bytes of a file, which are on disk. It is encoded as name size(4) crc(4) crc(4), big-endian. The last
// CRC-32C is that of the encoding itself. Of a file beyond 4 GiB, it describes only the beginning.
type checksum struct {
	name      string
	sizeBytes int64
	crc       uint32
}

// figuresBytes is the size of what follows the name in the encoding.
const figuresBytes = 12

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Write extends the checksum by the next bytes of the file.
func (c *checksum) Write(b []byte) (int, error) {
	described := b[:min(int64(len(b)), math.MaxUint32-c.sizeBytes)]
	c.sizeBytes += int64(len(described))
	c.crc = crc32.Update(c.crc, castagnoli, described)
	return len(b), nil
}

// appendTo appends the encoding to an empty buffer.
func (c *checksum) appendTo(b []byte) []byte {
	b = append(b, c.name...)
	b = binary.BigEndian.AppendUint32(b, uint32(c.sizeBytes))
	b = binary.BigEndian.AppendUint32(b, c.crc)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// readChecksum returns nil if the file is missing, damaged or not written yet. That loses nothing by itself.
func readChecksum(disk vfs.FS, path string) (*checksum, error) {
	b, err := readSmallFile(disk, path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) {
		return nil, nil
	}
	end := len(b) - 4
	if err != nil || len(b) <= figuresBytes || crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		return nil, err
	}
	name, figures := b[:len(b)-figuresBytes], b[len(b)-figuresBytes:]
	return &checksum{name: string(name), sizeBytes: int64(binary.BigEndian.Uint32(figures)), crc: binary.BigEndian.Uint32(figures[4:])}, nil
}

// verify returns ErrDamaged unless a file begins with the bytes that the checksum describes.
func (c *checksum) verify(f vfs.File) error {
	found := checksum{name: c.name}
	_, err := io.Copy(&found, io.NewSectionReader(f, 0, c.sizeBytes))
	switch {
	case errors.Is(err, syscall.EIO):
		return fmt.Errorf("%w: %s cannot be read: %w", ErrDamaged, c.name, err)
	case err != nil:
		return err
	case found.sizeBytes < c.sizeBytes:
		return fmt.Errorf("%w: %s has %d bytes, but %d had been synced", ErrDamaged, c.name, found.sizeBytes, c.sizeBytes)
	case found.crc != c.crc:
		return fmt.Errorf("%w: the %d bytes that were synced to %s have changed", ErrDamaged, c.sizeBytes, c.name)
	}
	return nil
}
