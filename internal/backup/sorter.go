package backup

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/sys/extsort"
)

// sorter takes changes in the order of a feed, and returns the one that counts for each key, in the order of the keys. What does not
// fit into memory is in temporary files.
type sorter struct {
	pairs *extsort.Sorter
	// scratch is for the value of a pair: a list of one change, without its key.
	scratch []byte
}

// cursor returns one change after the other in the order of their keys, and then nil.
type cursor func() (*change, error)

// codec has temporary files compressed and encrypted like the files of the target.
func (r *Repository) codec() extsort.Codec { return extsort.Codec{Seal: r.seal, Open: r.open} }

func (r *Repository) newSorter() *sorter {
	return &sorter{pairs: extsort.New(extsort.Config{
		MemoryBytes: r.sortBytes, Dir: r.TempDir, Codec: r.codec(),
		Replaces: func(later, earlier []byte) bool {
			a, err := sortedChange(nil, earlier)
			b, other := sortedChange(nil, later)
			return err == nil && (other != nil || b.replaces(&a.entry)) // a damaged one stays, to fail when it is read
		},
	})}
}

func (s *sorter) add(c change) error {
	key := c.key
	c.key = anyKey
	s.scratch = appendChanges(s.scratch[:0], []change{c})
	if err := s.pairs.Add(key, s.scratch); err != nil {
		return fmt.Errorf("cannot sort the changes: %w", err)
	}
	return nil
}

// anyKey stands for the key in the value of a pair.
var anyKey = []byte{0}

func sortedChange(key, value []byte) (*change, error) {
	one, err := decodeChanges(value)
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
		return sortedChange(key, value)
	}
}

func (s *sorter) close() { s.pairs.Close() }
