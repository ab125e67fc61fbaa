// Package snapshot has the rules by which the images of a conditional namespace's replicas yield one state that has existed. It says
// which record each pending key has in a snapshot. It sends no message and reads no clock. DESIGN.md explains the protocol, and numbers
// its rules.
package snapshot

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Role says what a node is for a vnode.
type Role uint8

const (
	// Voter: the node is a whole slot.
	Voter Role = iota + 1
	// Moving: the node serves the reads of a slot that moves. The other node of that slot may lack its records.
	Moving
	// Copy: the node has a copy for reports.
	Copy
)

// Held is what the image of one node has of a key.
type Held struct {
	Node uint64
	Role Role
	// Record has kind 0 if there is none. It may lack its payload.
	Record record.Record
}

func (h Held) has(rec record.Record) bool { return record.CompareHeaders(h.Record, rec) == 0 }

// Agreed returns the record that a quorum of slots had. It was the last one decided (rule 4).
func Agreed(images []Held, quorum int) (_ Held, ok bool) {
	if mutant.On("snapshot-takes-greatest") {
		return Greatest(images), true
	}
	for _, candidate := range images {
		votes := 0
		for _, h := range images {
			if h.Role == Voter && h.has(candidate.Record) {
				votes++
			}
		}
		if votes >= quorum {
			return candidate, true
		}
	}
	return Held{}, false
}

// Greatest returns the greatest record of the replicas.
func Greatest(images []Held) (greatest Held) {
	for _, h := range images {
		if h.Role != Copy && record.CompareHeaders(h.Record, greatest.Record) > 0 {
			greatest = h
		}
	}
	return greatest
}

// Parents has the versions of proposals, each with that of the record which its round had found. Zero stands for no record.
type Parents map[record.Version]record.Version

// Ancestor returns the record of an image from which a decided record descends (rule 5). It reports false if that cannot be known.
//
// It passes only versions above all that the replicas had. A lower one may have been decided, and then overwritten by failed rounds.
func Ancestor(images []Held, decided record.Version, parents Parents) (_ Held, ok bool) {
	greatest := Greatest(images).Record.Version
	for version := decided; !version.IsZero(); {
		if i := slices.IndexFunc(images, func(h Held) bool { return h.Record.Version == version }); i >= 0 {
			return images[i], true
		}
		parent, known := parents[version]
		mayBeOverwritten := version.Compare(greatest) < 0 && !mutant.On("snapshot-skips-overwritten")
		if !known || mayBeOverwritten {
			return Held{}, false
		}
		version = parent
	}
	return Held{}, true
}

// IsUnfinished reports whether a record stays pending although it is decided: readers need more than the record itself (rule 1).
func IsUnfinished(rec record.Record) bool { return rec.Locked() || rec.IsOpenHead() }
