package storage

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/space"
)

// Space measures the free space now, and returns it with the reserve that is kept for clients. Used is not set. The result is the
// unknown disk if the file system does not tell its size.
func (d *Disk) Space() space.Disk {
	available, total, err := d.Usage()
	if err != nil || total == 0 {
		return space.Disk{}
	}
	out := space.Disk{Available: available, Reserve: space.Reserve(total, d.minFreeBytes(total), d.ballastBytes(total))}
	if since := d.lowSince.Load(); since != nil && out.Low() {
		out.LowFor = time.Since(*since)
	}
	return out
}

// noteLow records since when the disk is low on space.
func (d *Disk) noteLow() {
	if d.Space().Low() {
		d.lowSince.CompareAndSwap(nil, new(time.Now()))
	} else {
		d.lowSince.Store(nil)
	}
}

// minFreeBytes returns the free space below which records are refused.
func (d *Disk) minFreeBytes(total uint64) uint64 {
	if d.cfg.MinFreeBytes != 0 {
		return d.cfg.MinFreeBytes
	}
	return space.DefaultMinFree(total)
}

// ballastBytes returns enough space for all memtables, so that commits that wait for a flush can end.
func (d *Disk) ballastBytes(total uint64) uint64 {
	return min(total/16, stopWritesMemTables*d.cfg.MemTableBytes)
}
