package storage

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// inputBufferBytes is how much of a table is read at once when it is read in order. Pebble reads each block by itself, so that system
	// calls would take a third of the time of a compaction.
	inputBufferBytes = 128 << 10
	// maxInputBuffers is enough for a compaction and some moves. A scan may read hundreds of tables, most of which then get no buffer.
	maxInputBuffers = 32
	// blobReadaheadBytes is about what one flush writes of one vnode.
	blobReadaheadBytes = 64 << 10
)

// inputBuffers holds the buffers that are free. Each is nil until its first use.
type inputBuffers chan []byte

func newInputBuffers() inputBuffers {
	free := make(inputBuffers, maxInputBuffers)
	for range maxInputBuffers {
		free <- nil
	}
	return free
}

// attach returns a table that is read in order with a buffer, if one is free.
func (free inputBuffers) attach(f vfs.File) vfs.File {
	select {
	case buffer := <-free:
		return &sequentialFile{File: f, buffer: buffer[:0], free: free}
	default:
		return f
	}
}

// sequentialFile is a table that one goroutine reads in order.
type sequentialFile struct {
	vfs.File
	// buffer has the bytes of the file from start on.
	buffer []byte
	start  int64
	free   inputBuffers
}

func (f *sequentialFile) ReadAt(b []byte, at int64) (int, error) {
	if !f.has(at, len(b)) && len(b) < inputBufferBytes/4 {
		if f.buffer == nil {
			f.buffer = make([]byte, inputBufferBytes)
		}
		n, _ := f.File.ReadAt(f.buffer[:inputBufferBytes], at) // the file may end, or be damaged, after b
		f.buffer, f.start = f.buffer[:n], at
	}
	if !f.has(at, len(b)) {
		return f.File.ReadAt(b, at)
	}
	return copy(b, f.buffer[at-f.start:]), nil
}

func (f *sequentialFile) has(at int64, n int) bool {
	return at >= f.start && at+int64(n) <= f.start+int64(len(f.buffer))
}

func (f *sequentialFile) Close() error {
	if f.free != nil {
		f.free <- f.buffer
		f.buffer, f.free = nil, nil
	}
	return f.File.Close()
}

// blobReadFile is a blob file that reads ahead if its blocks are read in order. A scan alternates between hundreds of blob files, and
// Pebble's own readahead forgets all but five.
type blobReadFile struct {
	vfs.File
	// next is where the last read ended, and ahead where the last readahead did.
	next, ahead atomic.Int64
}

func (f *blobReadFile) ReadAt(b []byte, at int64) (int, error) {
	end, ahead := at+int64(len(b)), f.ahead.Load()
	if inOrder := f.next.Swap(end) == at; inOrder && (end > ahead || at < ahead-blobReadaheadBytes) {
		f.ahead.Store(at + blobReadaheadBytes)
		_ = f.Prefetch(at, blobReadaheadBytes) // only advice
	}
	return f.File.ReadAt(b, at)
}
