package raftgroup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// markerName is a file beside the database. It shows whether the write-ahead log is complete.
const markerName = "MARK"

// syncMarker stores how many commits were synced. It is kept outside the write-ahead log, because a log that has
// lost its end opens without an error. The sync marker is written after a commit was synced and before the commit
// returns. So after a crash it can be behind the log, but never ahead of it.
type syncMarker struct {
	file    vfs.File
	commits uint64
}

// Encoding of one slot: magic(4) format(1) commits(8) crc32c(4), big-endian. The
// slots take turns and lie a page apart, so that a torn write harms the older one.
const (
	markerMagic  = "KVRM"
	markerFormat = 1
	markerLen    = 4 + 1 + 8 + 4
	markerStride = 4096
)

func encodeMarker(commits uint64) []byte {
	b := append(make([]byte, 0, markerLen), markerMagic...)
	b = append(b, markerFormat)
	b = binary.BigEndian.AppendUint64(b, commits)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func decodeMarker(b []byte) (commits uint64, ok bool) {
	if len(b) != markerLen || string(b[:4]) != markerMagic || b[4] != markerFormat {
		return 0, false
	}
	body, sum := b[:markerLen-4], binary.BigEndian.Uint32(b[markerLen-4:])
	return binary.BigEndian.Uint64(b[5:]), crc32.Checksum(body, castagnoli) == sum
}

// openMarker opens or creates the file; found is false when no slot is readable.
func openMarker(fsys vfs.FS, dir string) (m *syncMarker, found bool, err error) {
	path := filepath.Join(dir, markerName)
	f, err := fsys.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, false, fmt.Errorf("open %s: %w", path, err)
	}
	m = &syncMarker{file: f}
	for slot := range int64(2) {
		b := make([]byte, markerLen)
		if _, err := f.ReadAt(b, slot*markerStride); err != nil && !errors.Is(err, io.EOF) {
			return nil, false, errors.Join(fmt.Errorf("read %s: %w", path, err), f.Close())
		}
		if commits, ok := decodeMarker(b); ok {
			m.commits, found = max(m.commits, commits), true
		}
	}
	d, err := fsys.OpenDir(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		return nil, false, errors.Join(fmt.Errorf("sync %s: %w", dir, err), f.Close())
	}
	return m, found, nil
}

// write returns when the sync marker is on disk.
func (m *syncMarker) write(commits uint64) error { return m.writeSlot(commits, commits%2) }

// repeat writes the present number again. It takes the older slot, so that a torn write loses nothing.
func (m *syncMarker) repeat() error { return m.writeSlot(m.commits, (m.commits+1)%2) }

func (m *syncMarker) writeSlot(commits, slot uint64) error {
	if _, err := m.file.WriteAt(encodeMarker(commits), int64(slot)*markerStride); err != nil {
		return fmt.Errorf("write %s: %w", markerName, err)
	}
	if err := m.file.SyncData(); err != nil {
		return fmt.Errorf("sync %s: %w", markerName, err)
	}
	m.commits = commits
	return nil
}
