package pebbledir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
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

// checksum describes the first bytes of a file, which are on disk. It is encoded as size(8) crc(4) name crc(4), big-endian. The last
// CRC-32C is that of the encoding itself.
type checksum struct {
	name      string
	sizeBytes int64
	crc       uint32
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Write extends the checksum by the next bytes of the file.
func (c *checksum) Write(b []byte) (int, error) {
	c.sizeBytes += int64(len(b))
	c.crc = crc32.Update(c.crc, castagnoli, b)
	return len(b), nil
}

// appendTo appends the encoding to an empty buffer.
func (c *checksum) appendTo(b []byte) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(c.sizeBytes))
	b = binary.BigEndian.AppendUint32(b, c.crc)
	b = append(b, c.name...)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// readChecksum returns nil if the file is missing, damaged or not written yet. That loses nothing by itself.
func readChecksum(disk vfs.FS, path string) (*checksum, error) {
	b, err := readSmallFile(disk, path)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EIO) {
		return nil, nil
	}
	end := len(b) - 4
	if err != nil || end < 12 || crc32.Checksum(b[:end], castagnoli) != binary.BigEndian.Uint32(b[end:]) {
		return nil, err
	}
	return &checksum{name: string(b[12:end]), sizeBytes: int64(binary.BigEndian.Uint64(b)), crc: binary.BigEndian.Uint32(b[8:])}, nil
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
