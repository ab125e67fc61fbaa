package procstat

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// shortWait is how long a write or a sync may take without being counted. There are few of them at a time, so they
// hardly delay other work. There can be any number of reads.
const shortWait = 500 * time.Microsecond

// TimedFS counts how long system calls on files take, in nanoseconds.
type TimedFS struct {
	vfs.FS
	Waits *atomic.Int64
}

func (t TimedFS) timed(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return timedFile{f, t.Waits}, nil
}

// Create implements vfs.FS.
func (t TimedFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return t.timed(t.FS.Create(name, category))
}

// Open implements vfs.FS.
func (t TimedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return t.timed(t.FS.Open(name, opts...))
}

// ReuseForWrite implements vfs.FS.
func (t TimedFS) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return t.timed(t.FS.ReuseForWrite(old, name, category))
}

// Unwrap implements vfs.FS.
func (t TimedFS) Unwrap() vfs.FS { return t.FS }

type timedFile struct {
	vfs.File
	waits *atomic.Int64
}

// wrote counts a write or a sync.
func (f timedFile) wrote(began time.Time) {
	if took := time.Since(began); took > shortWait {
		f.waits.Add(int64(took))
	}
}

func (f timedFile) ReadAt(b []byte, at int64) (int, error) {
	began := time.Now()
	n, err := f.File.ReadAt(b, at)
	f.waits.Add(int64(time.Since(began)))
	return n, err
}

func (f timedFile) Write(b []byte) (int, error) {
	defer f.wrote(time.Now())
	return f.File.Write(b)
}

func (f timedFile) Sync() error {
	defer f.wrote(time.Now())
	return f.File.Sync()
}

func (f timedFile) SyncData() error {
	defer f.wrote(time.Now())
	return f.File.SyncData()
}

func (f timedFile) SyncTo(length int64) (bool, error) {
	defer f.wrote(time.Now())
	return f.File.SyncTo(length)
}
