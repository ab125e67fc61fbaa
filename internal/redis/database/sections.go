package database

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// KeyRanges is Ranges for a namespace with heads, in which each range has an end.
func (n Number) KeyRanges() (ranges []partition.KeyRange) {
	for _, r := range n.Ranges() {
		ranges = append(ranges, partition.KeyRange{Start: r.Start, End: partition.None.UserEnd(r.End)})
	}
	return ranges
}

// Bounds divides the keys of users into sections, each of which belongs to one database or to none. It returns the first key of each section,
// and then the end of the last one.
func Bounds() (bounds [][]byte) {
	for _, n := range All() {
		for _, r := range n.KeyRanges() {
			bounds = append(bounds, r.Start, r.End)
		}
	}
	slices.SortFunc(bounds, bytes.Compare)
	return slices.CompactFunc(bounds, bytes.Equal)
}

// All returns the numbers of all databases.
func All() (all []Number) {
	for n := range Number(Count) {
		all = append(all, n)
	}
	return all
}

// IsOfFunctions reports whether a stored key has libraries of functions, which no flush deletes.
func IsOfFunctions(stored []byte) bool {
	return bytes.HasPrefix(stored, []byte(Functions))
}
