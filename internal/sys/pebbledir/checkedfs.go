package pebbledir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// WithChecksums returns a file system on which pebble.Open fails with ErrDamaged if a manifest or a write-ahead log has lost synced bytes.
//
// Pebble takes damage at the end of these files for a write that a crash has interrupted, and does not miss a log that is gone. For example,
// after one flipped bit in the last record of the manifest it forgets a flush, and deletes the tables with the only copy of those records.
// So each sync of such a file is followed by a write of its size and checksum to another file. The checksum is never ahead of its file, and
// is verified when Pebble opens the file. Pebble opens only the files that it needs, so damage of an obsolete one has no effect.
//
// The checksum of a manifest is synced before Pebble acts on the new record. That of a log is never synced, because a
// second sync would double the latency of commits. So it survives a crash of the process, but may be behind after a power failure.
func WithChecksums(disk vfs.FS) vfs.FS { return checkedFS{disk} }

// RevealMissing lets WithChecksums notice files that are missing. It must be called before pebble.Open.
// REQUIRES: the caller holds Pebble's lock of the directory.
func RevealMissing(disk vfs.FS, dir string) error {
	names, err := disk.List(dir)
	if err != nil {
		return fmt.Errorf("list %s: %w", dir, err)
	}
	for _, name := range names {
		if !strings.HasPrefix(name, checksumPrefix) {
			continue
		}
		if err := revealIfMissing(disk, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return nil
}

// revealIfMissing creates the file of a checksum, without content, if it is missing. Pebble then either needs the file and fails to open
// it, or removes it together with the checksum. A checksum that cannot be read is removed.
func revealIfMissing(disk vfs.FS, sumPath string) error {
	sum, err := readChecksum(disk, sumPath)
	if err != nil {
		return err
	}
	if sum == nil {
		return disk.Remove(sumPath)
	}
	f, err := disk.OpenReadWrite(filepath.Join(filepath.Dir(sumPath), sum.name), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return f.Close()
}

type checkedFS struct{ vfs.FS }

func (c checkedFS) Unwrap() vfs.FS { return c.FS }

func (c checkedFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := c.FS.Create(path, category)
	if err != nil {
		return nil, err
	}
	return c.withChecksum(f, path)
}

func (c checkedFS) ReuseForWrite(oldPath, path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := c.removeChecksum(oldPath); err != nil {
		return nil, err
	}
	f, err := c.FS.ReuseForWrite(oldPath, path, category)
	if err != nil {
		return nil, err
	}
	return c.withChecksum(f, path)
}

func (c checkedFS) withChecksum(f vfs.File, path string) (vfs.File, error) {
	sumPath := checksumPath(path)
	if sumPath == "" {
		return f, nil
	}
	sumFile, err := c.FS.Create(sumPath, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &checkedFile{File: f, sum: checksum{name: filepath.Base(path)}, sumFile: sumFile, isLog: strings.HasSuffix(path, ".log")}, nil
}

// Rename writes the checksum of a file of options, which Pebble has written and synced under a temporary name.
func (c checkedFS) Rename(oldPath, path string) error {
	if err := c.FS.Rename(oldPath, path); err != nil || checksumPath(path) == "" {
		return err
	}
	f, err := c.FS.Open(path)
	if err != nil {
		return err
	}
	sum := checksum{name: filepath.Base(path)}
	_, err = io.Copy(&sum, f)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	sumFile, err := c.FS.Create(checksumPath(path), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = sumFile.WriteAt(sum.appendTo(nil), 0)
	return errors.Join(err, sumFile.Close())
}

// Open verifies a file that has a checksum. Damaged options read as empty, because Pebble only compares them with the present ones.
func (c checkedFS) Open(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := c.FS.Open(path, opts...)
	if err != nil || checksumPath(path) == "" {
		return f, err
	}
	sum, err := readChecksum(c.FS, checksumPath(path))
	if sum != nil {
		err = sum.verify(f)
	}
	if err == nil {
		return f, nil
	}
	f.Close() // it was only read
	if errors.Is(err, ErrDamaged) && strings.HasPrefix(sum.name, "OPTIONS-") {
		return vfs.NewMem().Create("empty", vfs.WriteCategoryUnspecified)
	}
	return nil, err
}

func (c checkedFS) Remove(path string) error {
	if err := c.removeChecksum(path); err != nil {
		return err
	}
	return c.FS.Remove(path)
}

func (c checkedFS) removeChecksum(path string) error {
	sumPath := checksumPath(path)
	if sumPath == "" {
		return nil
	}
	if err := c.FS.Remove(sumPath); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// checkedFile is a manifest or a log that is being written. Pebble writes and syncs each from one goroutine at a time.
type checkedFile struct {
	vfs.File
	sum     checksum
	sumFile vfs.File
	isLog   bool
	// broken is set once a write has failed. The checksum then ends before that write.
	broken  bool
	encoded []byte
	// writtenName is the length of the name in sumFile, or 0 before the first sync. Later syncs write only what follows the name.
	writtenName int
}

func (f *checkedFile) Write(b []byte) (int, error) {
	next := f.sum
	next.Write(b) // first, because a file may modify b
	n, err := f.File.Write(b)
	f.broken = f.broken || err != nil
	if !f.broken {
		f.sum = next
	}
	return n, err
}

func (f *checkedFile) Sync() error     { return f.syncWith(f.File.Sync) }
func (f *checkedFile) SyncData() error { return f.syncWith(f.File.SyncData) }

func (f *checkedFile) syncWith(sync func() error) error {
	if err := sync(); err != nil {
		return err
	}
	f.encoded = f.sum.appendTo(f.encoded[:0])
	if _, err := f.sumFile.WriteAt(f.encoded[f.writtenName:], int64(f.writtenName)); err != nil {
		return err
	}
	f.writtenName = len(f.sum.name)
	if f.isLog {
		return nil
	}
	return f.sumFile.SyncData()
}

func (f *checkedFile) Close() error { return errors.Join(f.sumFile.Close(), f.File.Close()) }
