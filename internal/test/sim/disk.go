package sim

import (
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/faultfs"
	"github.com/kvasirdb/kvasir/internal/test/sim/replay"
)

// DiskFault is a fault of a process's disk.
type DiskFault int

const (
	NoFault DiskFault = iota
	// LogBroken makes writes to the write-ahead log fail.
	LogBroken
	// DiskFull makes all writes fail. Once the ballast has been deleted, a few succeed.
	DiskFull
)

// The space that a disk without a capacity shows. The ballast is small, because every crash copies it.
const (
	diskBytes     = 8 << 20
	diskFreeBytes = 6 << 20
	// ballastWrites is how many writes succeed once the ballast has been deleted.
	ballastWrites = 300
)

// trouble is the fault of a process's disk. It lasts when the process starts again.
type trouble struct {
	fault atomic.Int32
	// left is how many writes still succeed on a full disk.
	left atomic.Int64
	// manifestFailures counts the writes of a manifest that have found no space, since the last one that has.
	manifestFailures atomic.Int64
	// rotten is set while the disk may have a flipped bit.
	rotten atomic.Bool
	// syncDelay is the time.Duration that each sync takes in addition.
	syncDelay atomic.Int64
	// unreadable is the path of a file whose reads fail until it is removed or renamed, or nil.
	unreadable atomic.Pointer[string]
	// hits counts the operations that failed.
	hits atomic.Int64
}

func (d *trouble) set(f DiskFault) {
	d.left.Store(0)
	d.manifestFailures.Store(0)
	d.fault.Store(int32(f))
}

func (d *trouble) is(f DiskFault) bool { return DiskFault(d.fault.Load()) == f }

// fails returns the error of an operation. exhausted says that the disk has no room left, whatever its fault.
func (d *trouble) fails(op errorfs.Op, exhausted bool) error {
	if path := d.unreadable.Load(); path != nil && *path == op.Path {
		switch op.Kind {
		case errorfs.OpFileRead, errorfs.OpFileReadAt:
			d.hits.Add(1)
			return syscall.EIO
		case errorfs.OpRemove, errorfs.OpRename:
			d.unreadable.Store(nil)
		}
	}
	full := exhausted
	switch DiskFault(d.fault.Load()) {
	case LogBroken:
		if strings.HasSuffix(op.Path, ".log") && writes(op.Kind) {
			d.hits.Add(1)
			return syscall.EIO
		}
	case DiskFull:
		if op.Kind == errorfs.OpRemove && strings.HasSuffix(op.Path, "BALLAST") {
			d.left.Store(ballastWrites)
			return nil
		}
		full = takesSpace(op.Kind) && d.left.Add(-1) < 0
	}
	if strings.Contains(op.Path, "MANIFEST-") && writes(op.Kind) {
		full = d.failsInManifest(op.Kind, full)
	}
	if full {
		d.hits.Add(1)
		return syscall.ENOSPC
	}
	return nil
}

// failsInManifest moves the failure of a write's second attempt to the sync. Either ends the process. But after a failed write Pebble
// can never flush again, and a simulated process cannot end while its writes wait for that.
func (d *trouble) failsInManifest(k errorfs.OpKind, full bool) bool {
	switch {
	case !takesSpace(k):
		return d.manifestFailures.Load() > 1
	case full:
		return d.manifestFailures.Add(1) == 1
	}
	d.manifestFailures.CompareAndSwap(1, 0)
	return false
}

func writes(k errorfs.OpKind) bool {
	switch k {
	case errorfs.OpFileWrite, errorfs.OpFileWriteAt, errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo:
		return true
	}
	return false
}

func takesSpace(k errorfs.OpKind) bool {
	switch k {
	case errorfs.OpCreate, errorfs.OpFileWrite, errorfs.OpFilePreallocate:
		return true
	}
	return false
}

// slowed returns a disk on which syncs of the write-ahead log take the time of Config.SyncDelay. Pebble holds mutexes meanwhile.
func (in *instance) slowed(fs vfs.FS) vfs.FS {
	delay := in.p.w.cfg.SyncDelay
	if delay == nil || !replay.Active() {
		return fs
	}
	return faultfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".log") && !in.ended.Load() {
			time.Sleep(delay(in.p.name))
		}
		return nil
	}))
}

type faultyDisk struct {
	vfs.FS
	p *process
	// files is the disk without its faults.
	files vfs.FS
}

// faulty returns a disk with the faults of the process. They end for an instance that was killed: unlike a real process, that has to finish
// its writes, which may wait for a flush.
func (in *instance) faulty(fs vfs.FS) vfs.FS {
	return faultyDisk{faultfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if in.ended.Load() {
			return nil
		}
		if isSync(op.Kind) {
			in.awaitSync()
		}
		return in.p.trouble.fails(op, takesSpace(op.Kind) && in.p.isExhausted(fs))
	})), in.p, fs}
}

func isSync(k errorfs.OpKind) bool { return k == errorfs.OpFileSync || k == errorfs.OpFileSyncData }

// awaitSync returns when a sync has taken as long as SlowDisk says. That may change meanwhile.
func (in *instance) awaitSync() {
	for began := time.Now(); !in.ended.Load(); {
		left := time.Duration(in.p.trouble.syncDelay.Load()) - time.Since(began)
		if left <= 0 {
			return
		}
		time.Sleep(min(left, 100*time.Millisecond))
	}
}

// Hung is the delay of a disk that finishes no sync.
const Hung = time.Hour

// SlowDisk makes every sync of a node or orchestrator take some time. 0 ends that.
// REQUIRES: replay.Active holds.
func (w *World) SlowDisk(name string, delay time.Duration) {
	w.process(name).trouble.syncDelay.Store(int64(delay))
}

func (d faultyDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	u := vfs.DiskUsage{TotalBytes: diskBytes, AvailBytes: diskFreeBytes}
	if capacity := d.p.diskBytes(); capacity > 0 {
		u = vfs.DiskUsage{TotalBytes: uint64(capacity), AvailBytes: uint64(d.p.countFree(d.files))}
	}
	if d.p.trouble.is(DiskFull) {
		u.AvailBytes = 0
	}
	u.UsedBytes = u.TotalBytes - u.AvailBytes
	return u, nil
}

// Break sets the fault of a process's disk. NoFault repairs it. If the process ends because of it, Died says so.
func (w *World) Break(name string, f DiskFault) { w.process(name).trouble.set(f) }

// DiskErrors returns how many operations on a process's disk have failed.
func (w *World) DiskErrors(name string) int64 { return w.process(name).trouble.hits.Load() }

// Mended notes that a process's disk has no flipped bit any longer.
func (w *World) Mended(name string) { w.process(name).trouble.rotten.Store(false) }

// Died returns a channel that is closed when the process has ended because of its disk. Call Crash and Start to start it
// again.
func (w *World) Died(name string) <-chan struct{} {
	if live := w.process(name).live; live != nil {
		return live.died
	}
	return nil // it does not run
}

// fatal ends the instance. The test fails unless the disk has a fault.
func (in *instance) fatal(err error) {
	switch {
	case in.ended.Load():
	case in.p.trouble.is(NoFault) && !in.p.trouble.rotten.Load() && in.p.space.foreign.Load() == 0:
		in.p.w.t.Errorf("%s cannot go on: %v", in.p.name, err)
	case !in.dead.Swap(true):
		close(in.died)
	}
}
