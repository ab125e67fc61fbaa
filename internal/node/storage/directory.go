package storage

import (
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// formatName is the file that says what the directory is: formatPrefix and a number.
const (
	formatName   = "FORMAT"
	formatPrefix = "kvasir node "
	// A directory has formatBlobs once it may have blob files. One with formatTables gets that when it is opened.
	formatTables = 1
	formatBlobs  = 2
	// nextFormat is the least number of a later format. It has two digits, so that no flipped bit turns a present format into it.
	nextFormat = 10
)

// checkFormat returns the format of the directory, or 0 if it is new. A directory without a format file is new if its creation was
// interrupted before it had a sync marker. If it has one, it is a node's, and a format file that is missing or damaged is written again.
func (e *engine) checkFormat() (format int, err error) {
	dir := e.cfg.Dir
	path := filepath.Join(dir, formatName)
	line, found, err := pebbledir.ReadLine(e.disk, path)
	if err != nil {
		return 0, err
	}
	switch format := parseFormat(line); {
	case format == formatTables || format == formatBlobs:
		return format, nil
	case format >= nextFormat:
		return 0, fmt.Errorf("%w: %s says format %d, this software knows %d", ErrNewerFormat, path, format, formatBlobs)
	}
	names, err := e.disk.List(dir)
	if err != nil {
		return 0, fmt.Errorf("list %s: %w", dir, err)
	}
	if hasMarker(e.disk, dir) {
		return e.restoreFormat()
	}
	if found {
		return 0, fmt.Errorf("%w: %s reads %q", ErrNotOurs, path, line)
	}
	for _, n := range names {
		if !ownFile(n) {
			return 0, fmt.Errorf("%w: %s holds %s but no %s file", ErrNotOurs, dir, n, formatName)
		}
	}
	return 0, nil
}

// parseFormat returns the number in the line of a format file, or 0.
func parseFormat(line string) int {
	digits, ok := strings.CutPrefix(line, formatPrefix)
	format, err := strconv.Atoi(digits)
	if !ok || err != nil {
		return 0
	}
	return format
}

// restoreFormat writes the format file again.
func (e *engine) restoreFormat() (format int, _ error) {
	e.cfg.Logger.Warn("the file FORMAT was missing or damaged, and is written again: check the disk", "dir", e.cfg.Dir)
	return formatBlobs, writeFormat(e.disk, e.cfg.Dir, formatBlobs)
}

func writeFormat(disk vfs.FS, dir string, format int) error {
	return pebbledir.WriteLine(disk, dir, formatName, fmt.Sprint(formatPrefix, format))
}

// ownFile reports whether a file is one that opening a new store leaves.
func ownFile(name string) bool {
	if pebbledir.IsDatabaseFile(name) || cryptfs.IsKeyFile(name) || strings.HasSuffix(name, ".log") || strings.HasSuffix(name, ".tmp") {
		return true
	}
	for _, prefix := range []string{"CURRENT", "LOCK", markerName, ballastName, pebbledir.AsidePrefix} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return name == "lost+found"
}

// auditPrefix begins the names of the files of the process's audit log. They are not part of the store, and outlive it.
const auditPrefix = "audit"

// SetAside moves the content of a data directory into a directory in it, whose name
// ends in suffix, so that the data directory is as good as new. After a crash in between
// Open returns ErrCorrupt, and the next call continues where the last one ended.
// REQUIRES: the store is not open.
func SetAside(disk vfs.FS, dir, suffix string) (path string, err error) {
	lock, err := pebble.LockDirectory(dir, disk)
	if err != nil {
		return "", fmt.Errorf("%w: %s (%w)", ErrInUse, dir, err)
	}
	path, err = pebbledir.SetAside(disk, dir, suffix, func(name string) bool { return !strings.HasPrefix(name, auditPrefix) })
	return path, errors.Join(err, lock.Close())
}
