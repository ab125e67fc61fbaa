package storage

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"syscall"
	"time"
)

// A file that the disk cannot read is damaged, like one with a wrong checksum. But I/O errors may pass, as when a network volume
// reconnects, and what has been cut out does not come back. So a file is given up only once it has been unreadable for some time.
const (
	unreadableFor = 10 * time.Second
	// unreadableGap is after how long without a failure the next one counts as the first.
	unreadableGap = time.Minute
)

// unreadable has when reads of a file have failed first and last.
type unreadable struct{ first, last time.Time }

// errStillUnreadable is the error of an inspection that has to be repeated.
var errStillUnreadable = errors.New("it counts as damaged if that lasts")

// noteReadError has a table or blob file inspected if the disk has failed to read it, or if it is too short. Pebble reports neither.
func (r *BitRot) noteReadError(path string, err error) {
	if errors.Is(err, syscall.EIO) || errors.Is(err, io.EOF) {
		r.reportDamage(filepath.Base(path), err.Error())
	}
}

// unlessDamage returns the error with which the file system has failed during the inspection of a file. It returns nil if that failure
// counts as damage of the file.
func (r *BitRot) unlessDamage(name string, failure error) error {
	if failure == nil {
		return nil
	}
	if !errors.Is(failure, syscall.EIO) {
		return fmt.Errorf("scrub %s: %w", name, failure)
	}
	now := time.Now()
	r.suspects.Lock()
	u := r.suspects.unreadable[name]
	if now.Sub(u.last) > unreadableGap {
		u.first = now
	}
	u.last = now
	r.suspects.unreadable[name] = u
	r.suspects.Unlock()
	if now.Sub(u.first) >= unreadableFor {
		return nil
	}
	r.suspect(name, failure.Error())
	return fmt.Errorf("scrub %s: %w: %w", name, failure, errStillUnreadable)
}
