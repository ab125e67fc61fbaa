package request

import (
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// Repeat is a put or delete that its client has sent before, without learning the outcome. The earlier try may have been read, and
// somebody may have written the key because of it. A new version would undo that write, so the repeat reads the key first.
type Repeat struct {
	// Since is a time that is below the versions of all tries.
	Since hlc.Timestamp
	// Time is that of the new version, which the repeat got before it read.
	Time    hlc.Timestamp
	Deletes bool
	// Renewed is set if replicas have objected to the version that this repeat sent before.
	Renewed bool
}

// KeyState is what the replicas of a key have told a repeat.
type KeyState struct {
	// Latest is the time of the greatest record, or 0 if there is none.
	Latest hlc.Timestamp
	// Same is set if that record is what the write would have stored.
	Same bool
	// Fence is the greatest fence that earlier repeats have left on the key. Their writes may still be on the way.
	Fence hlc.Timestamp
	// Certificate is the time up to which tombstones may have been removed.
	Certificate hlc.Timestamp
}

// RepeatStep is what a repeat does after it has read.
type RepeatStep int

const (
	WriteNew RepeatStep = iota // store the record with the new version
	Confirm                    // bring the record that was found to the write's quorum, with the version that it has
	Outbid                     // take a version above KeyState.Fence and KeyState.Latest, and read again
	GiveUp                     // write nothing: the outcome is unknown
)

// Next returns the step for what the replicas have said.
func (r Repeat) Next(key KeyState) RepeatStep {
	changed := key.Latest > r.Since
	mayBeCollected := key.Latest == 0 && key.Certificate > r.Since && !r.Deletes
	switch {
	case mutant.On("repeat-overwrites"):
		return WriteNew
	case changed && !key.Same, mayBeCollected:
		return GiveUp
	case changed && key.Latest > key.Fence && !r.Renewed:
		return Confirm
	case max(key.Latest, key.Fence) >= r.Time:
		return Outbid
	}
	return WriteNew
}
