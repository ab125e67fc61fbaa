package storage

import (
	"errors"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// readaheadBytes is about what one flush writes of one vnode.
	readaheadBytes = 64 << 10
	// pageBytes is the alignment that direct I/O needs, and maxDirectBytes the most that is read with it.
	pageBytes      = 4 << 10
	maxDirectBytes = 32 << 10
)

// blobReadFile is a blob file that Pebble reads.
//
// It reads ahead if blocks are read in order. A scan alternates between hundreds of blob files, and Pebble's own readahead forgets all but
// five.
//
// It reads other blocks past the page cache if the values are far larger than memory. They would seldom be found there again, and would
// evict the tables, which are small enough to stay.
type blobReadFile struct {
	vfs.File
	// next is where the last read ended, and ahead where the last readahead did.
	next, ahead atomic.Int64
	bypass      *atomic.Bool
	// direct is the same file, opened for direct I/O by reopen at its first use, or nil if that is not possible.
	direct   vfs.File
	reopen   func() (vfs.File, error)
	reopened sync.Once
}

func (f *blobReadFile) ReadAt(b []byte, at int64) (int, error) {
	end, ahead := at+int64(len(b)), f.ahead.Load()
	switch inOrder := f.next.Swap(end) == at; {
	case end <= ahead && at >= ahead-readaheadBytes:
	case inOrder:
		f.ahead.Store(at + readaheadBytes)
		_ = f.Prefetch(at, readaheadBytes) // only advice
	case f.bypass.Load() && f.readDirect(b, at):
		return len(b), nil
	}
	return f.File.ReadAt(b, at)
}

var directBuffers = sync.Pool{New: func() any { return new([maxDirectBytes + pageBytes]byte) }}

// readDirect reports whether it has filled b. If not, a usual read finds the error, if there is one.
func (f *blobReadFile) readDirect(b []byte, at int64) bool {
	f.reopened.Do(func() {
		if file, err := f.reopen(); err == nil && useDirectIO(file) {
			f.direct = file
		} else if err == nil {
			file.Close() // it was not used
		}
	})
	skip := int(at % pageBytes)
	size := (skip + len(b) + pageBytes - 1) / pageBytes * pageBytes
	if f.direct == nil || size > maxDirectBytes {
		return false
	}
	buffer := directBuffers.Get().(*[maxDirectBytes + pageBytes]byte)
	defer directBuffers.Put(buffer)
	aligned := buffer[-uintptr(unsafe.Pointer(buffer))%pageBytes:][:size]
	n, _ := f.direct.ReadAt(aligned, at-int64(skip)) // the file may end within the last page
	return n >= skip && copy(b, aligned[skip:n]) == len(b)
}

func (f *blobReadFile) Close() error {
	if f.direct != nil {
		return errors.Join(f.direct.Close(), f.File.Close())
	}
	return f.File.Close()
}
