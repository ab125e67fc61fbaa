package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// formatName is the file that says what the directory is: formatPrefix and a number.
const (
	formatName   = "FORMAT"
	formatPrefix = "kvasir node "
	// A directory begins with formatTables. It has formatBlobs once it may have blob files.
	formatTables = 1
	formatBlobs  = 2
)

// checkFormat returns the format of the directory, or 0 if it is new. One that has files but no
// format file is new if its creation was interrupted, which leaves an empty store.
func checkFormat(disk vfs.FS, dir string) (format int, err error) {
	path := filepath.Join(dir, formatName)
	line, found, err := readLine(disk, path)
	if err != nil {
		return 0, err
	}
	if found {
		return parseFormat(path, line)
	}
	names, err := disk.List(dir)
	if err != nil {
		return 0, fmt.Errorf("list %s: %w", dir, err)
	}
	for _, n := range names {
		if !ownFile(n) {
			return 0, fmt.Errorf("%w: %s holds %s but no %s file", ErrNotOurs, dir, n, formatName)
		}
	}
	return 0, nil
}

func parseFormat(path, line string) (int, error) {
	digits, ok := strings.CutPrefix(line, formatPrefix)
	if !ok {
		return 0, fmt.Errorf("%w: %s reads %q", ErrNotOurs, path, line)
	}
	v, err := strconv.Atoi(digits)
	switch {
	case err != nil || v < 1:
		return 0, fmt.Errorf("%w: %s reads %q", ErrCorrupt, path, line)
	case v > formatBlobs:
		return 0, fmt.Errorf("%w: %s says format %d, this software knows %d", ErrNewerFormat, path, v, formatBlobs)
	}
	return v, nil
}

func writeFormat(disk vfs.FS, dir string, format int) error {
	return writeLine(disk, dir, formatName, fmt.Sprint(formatPrefix, format))
}

// readLine returns the content of a file of one line, if there is such a file.
func readLine(disk vfs.FS, path string) (line string, found bool, err error) {
	f, err := disk.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", false, nil
	}
	if err != nil {
		return "", false, fmt.Errorf("open %s: %w", path, err)
	}
	b, err := io.ReadAll(io.LimitReader(f, 256))
	if err = errors.Join(err, f.Close()); err != nil {
		return "", false, fmt.Errorf("read %s: %w", path, err)
	}
	return strings.TrimSuffix(string(b), "\n"), true, nil
}

// writeLine writes a file of one line, which is there whole or not at all.
func writeLine(disk vfs.FS, dir, name, line string) error {
	path := filepath.Join(dir, name)
	f, err := disk.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	_, err = fmt.Fprintln(f, line)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if err := disk.Rename(path+".tmp", path); err != nil {
		return fmt.Errorf("rename %s: %w", path, err)
	}
	return syncDir(disk, dir)
}

// ownFile reports whether a file is one that opening a new store leaves.
func ownFile(name string) bool {
	for _, ext := range []string{".log", ".sst", ".blob", ".dbtmp", ".tmp"} {
		if strings.HasSuffix(name, ext) {
			return true
		}
	}
	for _, prefix := range []string{"MANIFEST-", "OPTIONS-", "CURRENT", "LOCK", "marker.", markerName, ballastName, asidePrefix} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return name == "lost+found"
}

// auditPrefix begins the names of the files of the process's audit log. They are not part of the store, and outlive it.
const auditPrefix = "audit"

// asidePrefix begins the names of directories that hold a store that was set aside.
// asideName is a file that names such a directory while a store is being moved there.
const (
	asidePrefix = "lost-"
	asideName   = "ASIDE"
)

// SetAside moves the content of a data directory into a directory in it, whose name
// ends in suffix, so that the data directory is as good as new. After a crash in between
// Open returns ErrCorrupt, and the next call continues where the last one ended.
// REQUIRES: the store is not open.
func SetAside(disk vfs.FS, dir, suffix string) (path string, err error) {
	lock, err := pebble.LockDirectory(dir, disk)
	if err != nil {
		return "", fmt.Errorf("%w: %s (%w)", ErrInUse, dir, err)
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	name, err := asideInto(disk, dir)
	if err != nil {
		return "", err
	}
	if name == "" {
		name = asidePrefix + suffix
		if err := writeLine(disk, dir, asideName, name); err != nil {
			return "", err
		}
	}
	path = filepath.Join(dir, name)
	if err := disk.MkdirAll(path, 0o755); err != nil {
		return "", fmt.Errorf("make %s: %w", path, err)
	}
	names, err := disk.List(dir)
	if err != nil {
		return "", fmt.Errorf("list %s: %w", dir, err)
	}
	for _, n := range names {
		if n == "LOCK" || n == "lost+found" || n == asideName || strings.HasPrefix(n, asidePrefix) || strings.HasPrefix(n, auditPrefix) {
			continue
		}
		if err := disk.Rename(filepath.Join(dir, n), filepath.Join(path, n)); err != nil {
			return "", fmt.Errorf("move %s to %s: %w", n, path, err)
		}
	}
	if err := errors.Join(syncDir(disk, path), syncDir(disk, dir)); err != nil {
		return "", err
	}
	if err := disk.Remove(filepath.Join(dir, asideName)); err != nil {
		return "", fmt.Errorf("remove %s: %w", asideName, err)
	}
	return path, syncDir(disk, dir)
}

// asideInto returns the directory into which a store is being moved, or "".
func asideInto(disk vfs.FS, dir string) (string, error) {
	path := filepath.Join(dir, asideName)
	name, found, err := readLine(disk, path)
	if err != nil || !found {
		return "", err
	}
	if !strings.HasPrefix(name, asidePrefix) || strings.ContainsAny(name, `/\`) {
		return "", fmt.Errorf("%w: %s reads %q", ErrNotOurs, path, name)
	}
	return name, nil
}

// ForgetAside deletes what SetAside has moved.
func ForgetAside(disk vfs.FS, dir string) error {
	names, err := asides(disk, dir)
	for _, name := range names {
		if err := disk.RemoveAll(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove %s: %w", filepath.Join(dir, name), err)
		}
	}
	return err
}

// HasAside reports whether there is something that ForgetAside would delete.
func HasAside(disk vfs.FS, dir string) bool {
	names, err := asides(disk, dir)
	return err == nil && len(names) > 0
}

// asides returns the directories that hold stores that were set aside.
func asides(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, asidePrefix) }), nil
}

func syncDir(disk vfs.FS, dir string) error {
	d, err := disk.OpenDir(dir)
	if err != nil {
		return fmt.Errorf("open %s: %w", dir, err)
	}
	return errors.Join(d.Sync(), d.Close())
}
