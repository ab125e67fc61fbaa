package storage

import (
	"bufio"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/background"
)

// tableFS chooses how Pebble's tables and blob files are read and written, and slows Pebble down after a failure.
type tableFS struct {
	vfs.FS
	store *Store
}

func (t tableFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	isBlob := strings.HasSuffix(name, blobSuffix)
	if !isBlob && !strings.HasSuffix(name, ".sst") {
		return t.FS.Create(name, category)
	}
	t.store.backoff()
	if category == blobRewrites {
		if err := t.store.BitRot.checkRewrite(); err != nil {
			return nil, err
		}
	}
	f, err := t.FS.Create(name, category)
	if err != nil {
		return nil, err
	}
	switch category {
	case flushes:
		f = pacedFile{f, t.store, &t.store.flushPacer, flushRate}
	case compactions:
		f = pacedFile{f, t.store, &t.store.compactionPacer, compactionRate}
	}
	buffered := &bufferedFile{File: f, buffer: bufio.NewWriterSize(f, outputBufferBytes), close: sync.OnceValue(f.Close), task: t.store.cfg.Background.Begin()}
	if f = buffered; category != flushes {
		f = &spaceCheckedFile{File: f, space: &t.store.Disk, compaction: category == compactions}
	}
	if isBlob {
		f = &blobWriteFile{File: buffered, checked: f, engine: &t.store.engine, path: name}
	}
	return f, nil
}

// Open must not back off. A request opens tables, too, or waits while a compaction opens one. That request may hold latches, and
// BitRot needs all latches to cut the damage out.
func (t tableFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if strings.HasSuffix(name, blobSuffix) {
		return t.openBlob(name, opts...)
	}
	if !strings.HasSuffix(name, ".sst") {
		return t.FS.Open(name, opts...)
	}
	f, err := t.FS.Open(name, opts...)
	switch {
	case err != nil:
		t.store.BitRot.noteReadError(name, err)
		return nil, err
	case slices.Contains(opts, vfs.SequentialReadsOption):
		f = t.store.inputBuffers.attach(f)
	default:
		f = t.withColdReads(f, name)
	}
	return &tableFile{f, &t.store.BitRot, name}, nil
}

// tableFile is a table or blob file that is being read. It reports I/O errors, as Pebble does only for damage.
type tableFile struct {
	vfs.File
	bitRot *BitRot
	path   string
}

func (f *tableFile) ReadAt(b []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(b, at)
	if err != nil && (err != io.EOF || n < len(b)) {
		f.bitRot.tableReadFailed(f.path, err)
		f.bitRot.noteReadError(f.path, err)
	}
	return n, err
}

// outputBufferBytes is how much is written at once. Pebble writes 4 KiB, so that system calls would take half the time of a compaction.
const outputBufferBytes = 128 << 10

// bufferedFile is a table or blob file that is being written.
type bufferedFile struct {
	vfs.File
	buffer *bufio.Writer
	close  func() error
	// task is the flush, compaction or move that writes the file.
	task background.Task
}

func (f *bufferedFile) Write(b []byte) (int, error) {
	f.task.Step(len(b))
	return f.buffer.Write(b)
}

func (f *bufferedFile) Sync() error     { return f.flushAnd(f.File.Sync) }
func (f *bufferedFile) SyncData() error { return f.flushAnd(f.File.SyncData) }
func (f *bufferedFile) Close() error    { return f.flushAnd(f.close) }

// SyncTo leaves the buffer alone: Pebble asks for what is far behind it, and treats a lack of space here as a failed sync.
func (f *bufferedFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full && f.buffer.Buffered() == 0, err
}

// flushAnd closes the file if a write has failed. Pebble does not after an error of a sync, and an open file keeps its space.
func (f *bufferedFile) flushAnd(then func() error) error {
	defer f.task.End() // a file is synced once, at its end
	if err := f.buffer.Flush(); err != nil {
		return errors.Join(err, f.close())
	}
	return then()
}
