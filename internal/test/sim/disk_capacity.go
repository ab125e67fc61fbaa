package sim

import (
	"cmp"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// runDiskBytes is the size of the smallest disk of a node in a run. That is several times what the records of a run need, with their feeds,
// copies and compactions. A node that needs more refuses writes, and the run fails.
const runDiskBytes = 64 << 20

// space is the room on a disk with a capacity. It lasts when the process starts again.
type space struct {
	// capacity is the size of the disk, or 0 for Config.DiskBytes.
	capacity atomic.Int64
	// ceiling is how many bytes are free at most, whatever the process deletes, or 0.
	ceiling atomic.Int64
	// foreign is how many bytes other programs have taken.
	foreign atomic.Int64
	// free is how many bytes were free when they were last counted.
	free atomic.Int64
}

// usedBytes returns the size of all files below a directory.
func usedBytes(fs vfs.FS, dir string) (sum int64) {
	names, _ := fs.List(dir) // what is deleted meanwhile takes no space
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		info, err := fs.Stat(path)
		if err == nil && info.IsDir() {
			sum += usedBytes(fs, path)
		} else if err == nil {
			sum += info.Size()
		}
	}
	return sum
}

// diskBytes returns the capacity of a process's disk, or 0 if it has none.
func (p *process) diskBytes() int64 { return cmp.Or(p.space.capacity.Load(), p.w.cfg.DiskBytes) }

// Resize gives the disk of a process a capacity of its own.
func (w *World) Resize(name string, bytes int64) { w.process(name).space.capacity.Store(bytes) }

// countFree returns how many bytes of a process's disk are free.
func (p *process) countFree(disk vfs.FS) int64 {
	free := max(p.diskBytes()-p.space.foreign.Load()-usedBytes(disk, "/"), 0)
	if ceiling := p.space.ceiling.Load(); ceiling > 0 {
		free = min(free, ceiling)
	}
	p.space.free.Store(free)
	return free
}

// isExhausted reports whether a disk with a capacity has no room for a write. Nodes have their free bytes counted each second, so only
// a disk that was nearly full then needs another count.
func (p *process) isExhausted(disk vfs.FS) bool {
	return p.diskBytes() > 0 && p.space.free.Load() < p.diskBytes()/8 && p.countFree(disk) == 0
}

// Crowd has other programs take all of a disk but some bytes, so that the process's own work exhausts it.
// REQUIRES: Config.DiskBytes is set.
func (w *World) Crowd(name string, free int64) {
	p := w.process(name)
	p.space.foreign.Store(max(p.diskBytes()-usedBytes(p.disk, "/")-free, 1))
	p.space.free.Store(free)
}

// Uncrowd undoes Crowd.
func (w *World) Uncrowd(name string) {
	p := w.process(name)
	p.space.foreign.Store(0)
	p.trouble.manifestFailures.Store(0)
}

// crowdDisk leaves a node little room: either before it has to refuse writes, or before the last byte.
func (f *faults) crowdDisk(rng *rand.Rand, name string) {
	keptFree := f.r.w.process(name).diskBytes() / 20 // by a node
	free := oneOf(rng, 0, keptFree) + rng.Int64N(200<<10)
	f.note("crowded disk", "%s, with %d bytes free", name, free)
	f.r.w.Crowd(name, free)
	select {
	case <-f.r.w.Died(name):
		f.r.history.Note("%s has died of its crowded disk", name)
		f.end(name, Kill)
		f.r.w.Uncrowd(name)
		f.start(name)
	case <-time.After(time.Duration(rng.IntN(30_000)) * time.Millisecond):
		f.r.w.Uncrowd(name)
		f.r.history.Note("%s has space again", name)
	}
}
