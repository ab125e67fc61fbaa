// Package space decides whether data fits on the disks of the nodes. Everything that copies data within a cluster or into it asks this
// package first: see DESIGN.md. It only calculates. It neither measures a disk nor chooses where a slot goes.
package space

import (
	"time"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// A node keeps 1/marginShare of its disk free, and at most maxMarginBytes.
	marginShare    = 20
	maxMarginBytes = 1 << 30
	// headroomShare says how much a plan leaves free beyond the reserve: 1/headroomShare of what the node will hold. Sizes are estimates,
	// and compactions need space for their output. A share of the disk would not do, because a few records would then not fit on a large
	// disk that other programs mostly fill.
	headroomShare = 10
	// Patience is how long a disk must be low on space before the orchestrators give up on it. A compaction takes space for less time.
	Patience = time.Minute
)

// DefaultMinFree returns the free space below which a node refuses the writes of clients, unless it is configured otherwise.
func DefaultMinFree(totalBytes uint64) uint64 { return min(totalBytes/marginShare, maxMarginBytes) }

// Reserve returns the free space that a node keeps for clients. A node refuses writes below minFreeBytes, and its memtables, which
// are not on disk yet, may take flushBytes. Copies pause a margin before that.
func Reserve(totalBytes, minFreeBytes, flushBytes uint64) uint64 {
	return minFreeBytes + flushBytes + DefaultMinFree(totalBytes)
}

// Disk is the space of a node, in bytes. The zero value is a disk about which nothing is known.
type Disk struct {
	// Used is what the node's store takes. Other programs may use the same disk.
	Used, Available, Reserve uint64
	// LowFor is how long the disk has been Low.
	LowFor time.Duration
}

// DiskOf returns the disk that a status describes. The status may be nil.
func DiskOf(s *adminv1.NodeStatus) Disk {
	return Disk{
		Used: s.GetDiskUsedBytes(), Available: s.GetDiskAvailableBytes(), Reserve: s.GetDiskReserveBytes(),
		LowFor: time.Duration(s.GetDiskLowForMs()) * time.Millisecond,
	}
}

// Low reports whether the free space is less than the reserve. The node then stores no copied data.
func (d Disk) Low() bool { return d.Available < d.Reserve }

// Exhausted reports whether the disk has been low for so long that a move should no longer wait for it.
func (d Disk) Exhausted() bool { return d.LowFor > Patience }

// Room returns how many bytes a plan may add to the disk.
func (d Disk) Room() uint64 {
	kept := d.Reserve + d.Used/headroomShare
	if d.Available <= kept {
		return 0
	}
	return (d.Available - kept) / (headroomShare + 1) * headroomShare
}

// Fits reports whether a plan may add some bytes to the disk. Everything fits on an unknown disk: its node pauses by itself if need be.
func (d Disk) Fits(bytes uint64) bool { return d == Disk{} || (!d.Low() && bytes <= d.Room()) }
