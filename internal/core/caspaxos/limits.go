package caspaxos

import (
	"math"

	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
)

// A record that only the proposer's own replica can accept would stop its register: each later round finds it, and has to send it again.
// So a round is bounded by what its changes make of the values, not by the size of their requests. It takes changes until it has
// MaxRoundBytes. The last one adds at most MaxWriteBytes, or two values if it locks a key.
const (
	// MaxRoundBytes is after how many bytes of values and replies a round makes no further change.
	MaxRoundBytes = 1 << 20
	// MaxProposalBytes bounds the record that a round proposes, with its note. A message has room for that and a flush.
	MaxProposalBytes = 40 << 20
	// maxPresentBytes is after how many bytes of Outcome.Present a round makes no further change. Each may be a copy of its own.
	maxPresentBytes = 32 << 20
)

// The limits of a Commit or a Run.
const (
	// MaxKeys does not count pages.
	MaxKeys = 10_000
	// MaxReadBytes is for the values that a program gets. MaxLoadBytes includes keys, expired values and those of a Commit, which can so
	// delete 100 values of 1 MiB.
	MaxReadBytes = 32 << 20
	MaxLoadBytes = 128 << 20
)

// MaxWriteBytes returns how many bytes of keys and values a Commit or a Run can write. The largest value always fits.
func MaxWriteBytes(maxValue int) int { return max(8<<20, maxValue+4<<20) }

// usage is what a Commit or a Run has used so far.
type usage struct {
	// sizes has the rows that were used, with the bytes that were last written to each.
	sizes                                                map[*State]int
	keys, loadedBytes, readBytes, writtenBytes, maxValue int
	// largest is the size of the largest write.
	largest int
}

// add counts a change that has made row of original.
func (u *usage) add(c *Change, original, row *State) {
	if u.sizes == nil {
		u.sizes = map[*State]int{}
	}
	size, used := u.sizes[original]
	if !used {
		u.loadedBytes += len(c.Key) + len(original.rec.Payload)
		if u.readBytes += len(original.present().Payload); !original.found.Page {
			u.keys++
		}
	}
	if c.Verb != Check {
		u.writtenBytes -= size
		size = len(c.Key) + len(row.rec.Payload)
		u.writtenBytes, u.largest = u.writtenBytes+size, max(u.largest, size)
	}
	u.sizes[original], u.maxValue = size, max(u.maxValue, c.MaxValue)
}

func (u *usage) exceeds(of Verb) bool {
	return u.keys > MaxKeys || u.loadedBytes > MaxLoadBytes || of == Run && u.readBytes > MaxReadBytes || u.writtenBytes > MaxWriteBytes(u.maxValue) ||
		of == Run && len(u.sizes) > maxRunRows
}

// bloats reports whether small writes use the room that MaxWriteBytes has for a large value. Such a head exceeds what the block cache
// keeps, so each read of an absent row beside it would decompress it.
func (u *usage) bloats() bool { return u.writtenBytes > MaxWriteBytes(u.largest) }

// maxRunRows counts pages, too. It lets the simulation run large programs.
var maxRunRows = metamorphic.Limit("caspaxos.maxRunRows", math.MaxInt, 8)

// roundBytes lets the simulation fill rounds.
var roundBytes = metamorphic.Limit("caspaxos.roundBytes", MaxRoundBytes, 64)

// Postpones reports whether the round of a register makes no further change, after so many, with which it writes sizeBytes.
func (s *State) Postpones(changes, sizeBytes int) bool {
	return sizeBytes > MaxRoundBytes || changes > 0 && sizeBytes > roundBytes || s.presentBytes > maxPresentBytes || changes > 0 && s.found.Enough != nil && s.found.Enough()
}
