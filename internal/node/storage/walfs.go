package storage

import (
	"fmt"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/directio"
)

// walFS ends the store where its write-ahead log fails. Pebble would panic, in part while it holds
// locks that nobody could release. So where Config.Fatal returns, as in tests, Pebble is told that
// all went well, and commit refuses everything after that.
//
// Nothing more is written to the logs of a store that has ended. Pebble accepts a torn end only in its last log, so a later record or
// log would make the directory look corrupt.
type walFS struct {
	vfs.FS
	*engine
}

func (l walFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if l.failure() != nil && isLog(name) {
		return nowhere()
	}
	f, err := l.FS.Create(name, category)
	return l.watch(name, f, err)
}

func (l walFS) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if l.failure() != nil && isLog(name) {
		return nowhere()
	}
	f, err := l.FS.ReuseForWrite(old, name, category)
	if err == nil {
		if info, err := f.Stat(); err == nil { // without the size, it is only slower
			f = &recycledFile{File: f, size: info.Size()}
		}
	}
	return l.watch(name, f, err)
}

func (l walFS) watch(name string, f vfs.File, err error) (vfs.File, error) {
	if !isLog(name) {
		return f, err
	}
	if err != nil {
		if err = l.checkWAL(err); err != nil {
			return nil, err
		}
		return nowhere()
	}
	return walFile{f, l.engine}, nil
}

func isLog(name string) bool { return strings.HasSuffix(name, ".log") }

func nowhere() (vfs.File, error) { return vfs.NewMem().Create("nowhere", vfs.WriteCategoryUnspecified) }

// checkWAL ends the process (Config.Fatal) if an operation on the log failed. It returns the error only while the
// store is being opened.
func (e *engine) checkWAL(err error) error {
	if err == nil || !e.opened.Load() {
		return err
	}
	e.diskFailed(fmt.Errorf("write-ahead log: %w", err))
	return nil
}

// walFile is a file of the write-ahead log.
type walFile struct {
	vfs.File
	*engine
}

func (f walFile) Write(b []byte) (int, error) {
	if f.failure() != nil {
		return len(b), nil
	}
	if n, err := f.File.Write(b); err != nil {
		return n, f.checkWAL(err)
	}
	return len(b), nil
}

func (f walFile) Sync() error  { return f.checkWAL(f.File.Sync()) }
func (f walFile) Close() error { return f.checkWAL(f.File.Close()) }

func (f walFile) SyncData() error {
	began := f.logSyncs.Begin()
	err := f.File.SyncData()
	f.groupCommit.synced.Store(int64(f.logSyncs.End(began)))
	return f.checkWAL(err)
}

func (f walFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full, f.checkWAL(err)
}

// recycledFile is an old file of the log that is overwritten from its start. A write that ends within a page would have the kernel read
// that page from the disk first, unless it is still cached: a disk read for each commit. So the page is filled with zeros before.
type recycledFile struct {
	vfs.File
	written, size int64
}

var zeroPage [directio.PageBytes]byte

func (f *recycledFile) Write(b []byte) (int, error) {
	end := f.written + int64(len(b))
	if page := end - end%directio.PageBytes; f.written <= page && page < end && page+directio.PageBytes <= f.size {
		if _, err := f.WriteAt(zeroPage[:], page); err != nil {
			return 0, err
		}
	}
	n, err := f.File.Write(b)
	f.written += int64(n)
	return n, err
}
