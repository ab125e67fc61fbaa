package backup

import (
	"encoding/binary"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/sys/extsort"
)

// sorter takes changes in the order of a feed, and returns the one that counts for each key, in the order of the keys. What does not
// fit into memory is in temporary files.
type sorter struct {
	pairs *extsort.Sorter
	// scratch is for the value of a pair: when its key was last cleared, as 8 bytes, and a list of one change, without its key.
	scratch []byte
	// hasHeads is set if the namespace can have range tombstones. clearings has those among the changes. They delete the earlier records
	// that a scan has found. One that was restored afterwards is among the changes, too.
	hasHeads  bool
	clearings partition.Clearings
}

// cursor returns one change after the other in the order of their keys, and then nil.
type cursor func() (*change, error)

// codec has temporary files compressed like the files of the target.
func (r *Repository) codec() extsort.Codec {
	return extsort.Codec{
		Seal: func(b []byte) ([]byte, error) { return r.pack.EncodeAll(b, nil), nil },
		Open: func(b []byte) ([]byte, error) { return r.unpack.DecodeAll(b, nil) },
	}
}

func (r *Repository) newSorter(of Kind) *sorter {
	return &sorter{hasHeads: of.HasCollections(), pairs: extsort.New(extsort.Config{
		MemoryBytes: r.sortBytes, Dir: r.TempDir, Codec: r.codec(),
		Replaces: func(later, earlier []byte) bool {
			if clearedAt(later) != clearedAt(earlier) {
				return clearedAt(later) > clearedAt(earlier)
			}
			a, err := sortedChange(nil, earlier)
			b, other := sortedChange(nil, later)
			return err == nil && (other != nil || b.replaces(&a.entry)) // a damaged one stays, to fail when it is read
		},
	})}
}

func (s *sorter) add(c change) error {
	if s.isClearing(c) {
		if !mutant.On("backup-ignores-clearing") {
			s.clearings.Note(c.value, c.version.Time, c.time)
		}
		return nil
	}
	if s.isCleared(&c) { // the feed has repeated it
		return nil
	}
	key := c.key
	c.key = anyKey
	s.scratch = binary.BigEndian.AppendUint64(s.scratch[:0], uint64(s.clearings.At(key)))
	s.scratch = appendChanges(s.scratch, []change{c})
	if err := s.pairs.Add(key, s.scratch); err != nil {
		return fmt.Errorf("cannot sort the changes: %w", err)
	}
	return nil
}

func (s *sorter) isClearing(c change) bool { return s.hasHeads && partition.IsTombstonesKey(c.key) }

func (s *sorter) isCleared(c *change) bool { return s.clearings.Deletes(c.key, c.version.Time, c.time) }

// clears reports whether the changes delete a record that a scan has found.
func (s *sorter) clears(key []byte, v record.Version) bool { return v.Time < s.clearings.At(key) }

const clearedAtBytes = 8

// clearedAt returns when the key of a pair was last cleared before its change. Temporary files have checksums.
func clearedAt(value []byte) uint64 { return binary.BigEndian.Uint64(value) }

// anyKey stands for the key in the value of a pair.
var anyKey = []byte{0}

func sortedChange(key, value []byte) (*change, error) {
	one, err := decodeChanges(value[clearedAtBytes:])
	if err != nil || len(one) != 1 {
		return nil, extsort.Unreadable(errChanges)
	}
	one[0].key = key
	return &one[0], nil
}

// sorted returns the result. No change may be added afterwards.
func (s *sorter) sorted() cursor {
	next := s.pairs.Sorted()
	return func() (*change, error) {
		key, value, err := next()
		if key == nil || err != nil {
			return nil, err
		}
		c, err := sortedChange(key, value)
		if err == nil && s.isCleared(c) {
			c.deleted, c.value, c.length = true, nil, 0
		}
		return c, err
	}
}

func (s *sorter) close() { s.pairs.Close() }
