// Package pebbledir guards the directory of a Pebble database. It finds the damage that Pebble takes for the normal result of a crash,
// tells damage from other failures, and moves a damaged database out of the way. It knows nothing of what the database holds.
package pebbledir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// ErrDamaged: a file does not hold what was synced to it, or cannot be read.
var ErrDamaged = errors.New("a file is damaged")

// IsDamage reports whether an error of pebble.Open says that files of the database are damaged or missing. A lack of space, of
// permissions or of file descriptors is no damage, and neither is a database of another program or of a newer format.
func IsDamage(err error) bool {
	for _, damage := range []error{ErrDamaged, fs.ErrNotExist, pebble.ErrDBDoesNotExist, pebble.ErrDBNotPristine} {
		if errors.Is(err, damage) {
			return true
		}
	}
	return pebble.IsCorruptionError(err) || strings.Contains(err.Error(), "object size mismatch")
}

var databaseFile = regexp.MustCompile(`^([0-9]+\.(log|sst|blob)|(MANIFEST|OPTIONS|CHECKSUM)-[0-9]+|marker\..*|.*\.dbtmp)$`)

// IsDatabaseFile reports whether Pebble or WithChecksums has written a file. The lock file is not among these.
func IsDatabaseFile(name string) bool { return databaseFile.MatchString(name) }

// ReadLine returns the content of a file of one line, if there is such a file.
func ReadLine(disk vfs.FS, path string) (line string, found bool, err error) {
	b, err := readSmallFile(disk, path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", false, nil
	}
	return strings.TrimSuffix(string(b), "\n"), err == nil, err
}

// readSmallFile returns the first 256 bytes of a file.
func readSmallFile(disk vfs.FS, path string) ([]byte, error) { return ReadFile(disk, path, 256) }

// ReadFile returns the content of a file, up to a limit.
func ReadFile(disk vfs.FS, path string, maxBytes int64) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxBytes))
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return b, nil
}

// WriteLine writes a file of one line, which is there whole or not at all.
func WriteLine(disk vfs.FS, dir, name, line string) error {
	return WriteFile(disk, dir, name, []byte(line+"\n"))
}

// WriteFile writes a file, which is there whole or not at all.
func WriteFile(disk vfs.FS, dir, name string, content []byte) error {
	return ReplaceFile(disk, dir, name, func(to io.Writer) error {
		_, err := to.Write(slices.Clone(content)) // a file may modify what it is given
		return err
	})
}

// ReplaceFile gives a file the content that a function writes. After an error or a crash, the file has its former content or the new one.
func ReplaceFile(disk vfs.FS, dir, name string, write func(io.Writer) error) error {
	path := filepath.Join(dir, name)
	f, err := disk.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	if err := errors.Join(write(f), f.Sync(), f.Close()); err != nil {
		_ = disk.Remove(path + ".tmp") // it only takes space
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := disk.Rename(path+".tmp", path); err != nil {
		return fmt.Errorf("rename %s: %w", path, err)
	}
	return SyncDir(disk, dir)
}

// MakeDir creates a directory with its missing parents, and returns when they are on disk. Pebble does that only for the directories that it
// creates itself, which is too late for a caller that takes the lock first.
func MakeDir(disk vfs.FS, dir string) error {
	parent := filepath.Dir(dir)
	if _, err := disk.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return disk.MkdirAll(dir, 0o755) // which fails unless it is a directory
	}
	if err := MakeDir(disk, parent); err != nil {
		return err
	}
	if err := disk.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return SyncDir(disk, parent)
}

// SyncDir makes the entries of a directory durable.
func SyncDir(disk vfs.FS, dir string) error {
	d, err := disk.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	return errors.Join(d.Sync(), d.Close())
}
