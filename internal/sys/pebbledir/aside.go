package pebbledir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// AsidePrefix begins the names of directories that hold a database that was set aside.
	AsidePrefix = "lost-"
	// asideName is a file that names such a directory while a database is being moved there.
	asideName = "ASIDE"
)

// SetAside moves the files for which moves returns true into a subdirectory whose name ends in suffix, so that the directory is as good as
// new. After a crash in between, CheckNotMoving returns an error, and the next call continues where the last one ended.
// REQUIRES: the caller holds Pebble's lock of the directory, and the database is not open.
func SetAside(disk vfs.FS, dir, suffix string, moves func(name string) bool) (path string, err error) {
	name, err := asideInto(disk, dir)
	if err != nil {
		return "", err
	}
	if name == "" {
		name = AsidePrefix + suffix
		if err := WriteLine(disk, dir, asideName, name); err != nil {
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
		if n == "LOCK" || n == "lost+found" || n == asideName || strings.HasPrefix(n, AsidePrefix) || !moves(n) {
			continue
		}
		if err := disk.Rename(filepath.Join(dir, n), filepath.Join(path, n)); err != nil {
			return "", fmt.Errorf("move %s to %s: %w", n, path, err)
		}
	}
	if err := errors.Join(SyncDir(disk, path), SyncDir(disk, dir)); err != nil {
		return "", err
	}
	if err := disk.Remove(filepath.Join(dir, asideName)); err != nil {
		return "", fmt.Errorf("remove %s: %w", asideName, err)
	}
	return path, SyncDir(disk, dir)
}

// CheckNotMoving returns ErrDamaged if SetAside was interrupted.
func CheckNotMoving(disk vfs.FS, dir string) error {
	into, err := asideInto(disk, dir)
	if into != "" {
		return fmt.Errorf("%w: the store in %s was being moved to %s", ErrDamaged, dir, into)
	}
	return err
}

// asideInto returns the directory into which a database is being moved, or "".
func asideInto(disk vfs.FS, dir string) (string, error) {
	path := filepath.Join(dir, asideName)
	name, found, err := ReadLine(disk, path)
	if err != nil || !found {
		return "", err
	}
	if !strings.HasPrefix(name, AsidePrefix) || strings.ContainsAny(name, `/\`) {
		return "", fmt.Errorf("%s reads %q, which names no directory for a store that is set aside", path, name)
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

// asides returns the directories that hold databases that were set aside.
func asides(disk vfs.FS, dir string) ([]string, error) {
	names, err := disk.List(dir)
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", dir, err)
	}
	return slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, AsidePrefix) }), nil
}
