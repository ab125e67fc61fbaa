package storage

import (
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/directio"
)

// coldReads is the admission policy of the page cache, for a store that is larger than memory. Most blocks that gets read from the disk
// are not read again before they are evicted, and passing one through the page cache takes several times the CPU of a direct read. So
// a block that is not in the page cache is read directly, and enters it only at its third read within a short time: second reads
// are mostly chance. Reading all blocks directly would leave most of the memory unused.
type coldReads struct {
	// enabled is set after reader, doorkeeper and failed, which never change again.
	enabled atomic.Bool
	reader  *directio.Reader
	// doorkeeper remembers recent reads.
	doorkeeper doorkeeper
	// failed logs why a read could not be direct, the first time.
	failed func(error)
	logged sync.Once
	// unsupported is set if the system lacks what is needed. Only adaptColdReads uses it.
	unsupported bool
	// count is the number of direct reads.
	count atomic.Uint64
}

// doorkeeperBytes is for how much memory the doorkeeper has an entry. A block takes two pages, so it remembers a read for about as long
// as half of the memory would keep the block.
const doorkeeperBytes = 4 * directio.PageBytes

// adaptColdReads enables or disables direct reads, by the number and size of the store's files. For such reads a file needs a second
// descriptor, which must not be one of those that are left for connections.
func (e *engine) adaptColdReads(files int, bytes uint64, maxOpenFiles int) {
	c, memory := &e.cold, e.cfg.MemoryBytes
	wanted := memory > 0 && bytes > memory && 2*files < maxOpenFiles
	if wanted && c.reader == nil && !c.unsupported {
		c.failed = func(err error) {
			c.logged.Do(func() {
				e.cfg.Logger.Info("direct reads are not possible, so gets that read the disk take more CPU: they need Linux 6.5, ext4 or XFS, and permission for cachestat and asynchronous I/O", "err", err)
			})
		}
		var err error
		if e.cfg.ProbeDirectReads != nil {
			err = e.cfg.ProbeDirectReads()
		}
		if err == nil {
			c.reader, err = directio.NewReader()
		}
		if err != nil {
			c.unsupported = true
			c.failed(err)
		}
		c.doorkeeper = make(doorkeeper, memory/doorkeeperBytes+1)
	}
	c.enabled.Store(wanted && !c.unsupported)
}

// close is called after Pebble has been closed.
func (c *coldReads) close() error {
	if c.reader == nil {
		return nil
	}
	return c.reader.Close()
}

// DirectReads returns how many blocks were read past the page cache.
func (d *Disk) DirectReads() uint64 { return d.cold.count.Load() }

// coldReadFile is a table or blob file whose blocks are read in any order.
type coldReadFile struct {
	vfs.File
	policy *coldReads
	seed   uint64
	// direct is the same file, opened for direct I/O by reopen at its first use, or nil if that is not possible.
	direct   vfs.File
	reopen   func() (vfs.File, error)
	reopened sync.Once
	// misses counts the reads since the page cache last had a block of the file.
	misses atomic.Uint32
}

func (t tableFS) withColdReads(f vfs.File, path string) vfs.File {
	return &coldReadFile{File: f, policy: &t.store.cold, seed: rand.Uint64(), reopen: func() (vfs.File, error) { return t.FS.Open(path) }}
}

func (f *coldReadFile) ReadAt(b []byte, at int64) (int, error) {
	if f.policy.enabled.Load() && len(b) <= directio.MaxBytes && f.readDirect(b, at) {
		f.policy.count.Add(1)
		return len(b), nil
	}
	return f.File.ReadAt(b, at)
}

// readDirect reports whether it has filled b. If not, a usual read finds the error, if there is one.
func (f *coldReadFile) readDirect(b []byte, at int64) bool {
	if f.policy.doorkeeper.note(rand.NewPCG(f.seed, uint64(at)).Uint64()) == maxMisses || f.inPageCache(at, len(b)) {
		return false
	}
	f.reopened.Do(func() {
		file, err := f.reopen()
		if err != nil {
			return
		}
		if err := directio.Enable(file.Fd()); err != nil {
			f.policy.failed(err)
			file.Close() // it was not used
			return
		}
		f.direct = file
	})
	return f.direct != nil && f.policy.reader.ReadAt(f.direct.Fd(), b, at)
}

// After coldMisses in a row, only one read of a file in probeEvery asks the page cache.
const (
	coldMisses = 4
	probeEvery = 16
)

// inPageCache reports whether a block is known to be there, or the system cannot tell. Asking takes a system call, which is wasted on most
// files of a store that is many times larger than memory.
func (f *coldReadFile) inPageCache(at int64, n int) bool {
	if misses := f.misses.Add(1); misses > coldMisses && misses%probeEvery != 0 {
		return false
	}
	// The page cache may have the last page of a neighbouring block, so the page in the middle decides.
	cached, err := directio.Cached(f.Fd(), at+int64(n/2), 1)
	if err != nil {
		f.policy.failed(err)
	} else if !cached {
		return false
	}
	f.misses.Store(0)
	return true
}

// Prefetch is called by scans, whose next reads should find what it brings.
func (f *coldReadFile) Prefetch(at, n int64) error {
	f.misses.Store(0)
	return f.File.Prefetch(at, n)
}

func (f *coldReadFile) Close() error {
	if f.direct != nil {
		return errors.Join(f.direct.Close(), f.File.Close())
	}
	return f.File.Close()
}
