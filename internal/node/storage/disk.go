package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A full disk is noticed in one of two ways. Disk.Check refuses records before the last space is
// used. But the space may be gone sooner, taken by another program or by a log file that is allocated
// ahead. Then the operation that found none removes the ballast, a file that does nothing but take
// space, and is tried again. What was freed goes to operations that had begun; records are refused
// until there is a ballast again.
//
// Tombstones are accepted meanwhile, since deletes are how people free space. They use what
// MinFreeBytes kept free, then half of the ballast. The other half stays for flushes and compactions,
// which free the space of what was deleted (see reclaim.go). Compactions get nothing of its last
// quarter: one that fails is tried again, but a log that finds no space ends the process.

const ballastName = "BALLAST"

// Disk watches the space of the disk, and how long the disk takes.
type Disk struct {
	*engine
	// full is why records are refused, or nil.
	full atomic.Pointer[shortage]
	// lowSince is when the free space fell below the reserve, or nil.
	lowSince atomic.Pointer[time.Time]
	// compactionStarved is set from when a compaction found no space until one ends well.
	compactionStarved atomic.Bool
	// lastBytes is how much free space is left to the log and to flushes.
	lastBytes atomic.Uint64
	ballastMu sync.Mutex // held while the ballast is made or removed
	deleted   deletedRanges
	pacer     pacer
}

// shortage is why the store refuses records.
type shortage struct {
	reason string
	// tombstones is set while there is space for them.
	tombstones bool
}

// Usage returns the space of the file system the store is on, in bytes.
func (d *Disk) Usage() (available, total uint64, err error) {
	u, err := d.disk.GetDiskUsage(d.cfg.Dir)
	return u.AvailBytes, u.TotalBytes, err
}

// RefusesRecords returns why Apply returns ErrDiskFull at present, for everything but tombstones at
// least, or "".
func (d *Disk) RefusesRecords() string {
	if p := d.full.Load(); p != nil {
		return p.reason
	}
	return ""
}

// Short reports whether so little space is left that records will soon be refused.
func (d *Disk) Short() bool { return d.deleted.noting.Load() }

// Admits returns ErrDiskFull if there is no space for some records at present. While space is
// short there is some for tombstones only.
func (d *Disk) Admits(writes []Write, hints []Hint) error {
	full := d.full.Load()
	switch {
	case full == nil:
		return nil
	case !full.tombstones:
		return ErrNoRoom
	case slices.ContainsFunc(writes, keepsSpace) || slices.ContainsFunc(hints, func(h Hint) bool { return keepsSpace(h.Write) }):
		return ErrDiskFull
	}
	return nil
}

// keepsSpace reports whether a record is no tombstone, and is not needed to store one.
func keepsSpace(w Write) bool {
	rec, err := record.Decode(w.Record)
	return err != nil || rec.Kind != record.Tombstone && !w.Reclaims
}

// Check makes Apply refuse records when little space is left, and accept them again once there is
// enough and the ballast is in place. It is to be called every second.
func (d *Disk) Check() {
	available, total, err := d.Usage()
	if err != nil || total == 0 {
		return
	}
	defer d.noteLow()
	ballast := d.ballastBytes(total)
	d.lastBytes.Store(ballast / 4)
	least := d.minFreeBytes(total)
	d.ballastMu.Lock()
	defer d.ballastMu.Unlock()
	d.deleted.noting.Store(available < 2*(least+ballast))
	kept := d.hasBallast()
	// More than the least must be free before records are accepted again. Otherwise the store would
	// alternate between the two states.
	if !kept || d.full.Load() != nil {
		least += ballast
	}
	refused := ""
	switch {
	case d.compactionStarved.Load():
		// The compaction's unfinished output was deleted, so there seems to be space. But each record
		// that is accepted makes the next attempt larger, until writes stall for good.
		refused = "a compaction found no space"
	case available < least:
		refused = fmt.Sprintf("%d MiB are free, %d are needed", available>>20, least>>20)
	case !kept:
		if err := d.makeBallast(ballast); err != nil {
			refused = fmt.Sprintf("no space can be set aside: %s", err)
		}
	}
	if refused != "" {
		d.refuse(refused, kept || available >= ballast/2)
		return
	}
	if d.full.Swap(nil) != nil {
		d.cfg.Logger.Info("writes are accepted again", "dir", d.cfg.Dir, "available_bytes", available)
	}
}

// refuse makes Apply refuse records, except perhaps tombstones, and frees what space it can.
func (d *Disk) refuse(reason string, tombstones bool) {
	if d.full.Swap(&shortage{reason, tombstones}) == nil {
		d.cfg.Logger.Warn("writes are refused: delete records or namespaces, free space, or add nodes", "dir", d.cfg.Dir, "reason", reason)
	}
	d.deleted.reclaim()
}

// onDiskFull removes the ballast. The file system calls it when an operation has found no space,
// and tries that again afterwards.
func (d *Disk) onDiskFull() {
	d.ballastMu.Lock()
	defer d.ballastMu.Unlock()
	err := d.disk.Remove(d.ballastPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		d.cfg.Logger.Error("cannot delete the ballast", "dir", d.cfg.Dir, "err", err)
	}
	d.refuse("an operation found no space left", err == nil) // until Check sees how much there is
	now := time.Now()
	d.retryAt.Store(&now)
}

// Pebble's names for the files that flushes and compactions write.
const (
	flushes      vfs.DiskWriteCategory = "pebble-memtable-flush"
	compactions  vfs.DiskWriteCategory = "pebble-compaction"
	blobRewrites vfs.DiskWriteCategory = "pebble-blob-file-rewrite"
)

// spaceCheckedFile is a file that a compaction writes, or an Ingest. It leaves the last bytes of the disk
// to the log and to flushes.
type spaceCheckedFile struct {
	vfs.File
	space      *Disk
	compaction bool
	// unchecked is how much may be written before the free space is checked again.
	unchecked int
}

const checkSpaceEvery = 1 << 20

func (f *spaceCheckedFile) Write(b []byte) (int, error) {
	if f.unchecked -= len(b); f.unchecked < 0 {
		if !f.space.findSpace(uint64(len(b)) + checkSpaceEvery) {
			if f.compaction {
				f.space.compactionStarved.Store(true)
			}
			return 0, syscall.ENOSPC
		}
		f.unchecked = checkSpaceEvery
	}
	return f.File.Write(b)
}

// findSpace reports whether so many bytes are free besides the last ones, if need be after
// removing the ballast.
func (d *Disk) findSpace(size uint64) bool {
	free := func() bool {
		available, total, err := d.Usage()
		return err != nil || total == 0 || available >= size+d.lastBytes.Load()
	}
	if free() {
		return true
	}
	d.onDiskFull()
	return free()
}

func (d *Disk) ballastPath() string { return filepath.Join(d.cfg.Dir, ballastName) }

func (d *Disk) hasBallast() bool {
	_, err := d.disk.Stat(d.ballastPath())
	return err == nil
}

// makeBallast takes the space by preallocating it. If the file system does not reserve what is
// preallocated, it writes bytes that do not compress.
func (d *Disk) makeBallast(size uint64) error {
	f, err := d.disk.Create(d.ballastPath(), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	before, _, _ := d.Usage()
	err = f.Preallocate(0, int64(size))
	if after, _, _ := d.Usage(); err != nil || after+size/2 > before {
		err = writeBallast(f, size)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, d.disk.Remove(d.ballastPath()))
	}
	return nil
}

func writeBallast(f vfs.File, size uint64) error {
	chunk := make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(chunk)
	for size > 0 {
		n := min(size, uint64(len(chunk)))
		if _, err := f.Write(chunk[:n]); err != nil {
			return err
		}
		size -= n
	}
	return nil
}
