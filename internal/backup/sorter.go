package backup

import (
	"bytes"
	"fmt"
	"slices"
)

const (
	// blockBytes is how much of a run is in memory while it is read.
	blockBytes = 256 << 10
	// mergedRuns is how many runs of a level are merged into one of the next level.
	mergedRuns = 32
)

// sorter takes changes in the order of a feed, and returns the one that counts for each key, in the order of the keys. What does not
// fit into memory is in temporary files.
type sorter struct {
	repository *Repository
	recent     []change
	size       int
	runs       []*sortedRun // the oldest first
}

// sortedRun is a temporary file with changes in the order of their keys.
type sortedRun struct {
	*spool
	blocks []block
	level  int
}

// cursor returns one change after the other in the order of their keys, and then nil.
type cursor func() (*change, error)

func (s *sorter) add(c change) error {
	s.recent, s.size = append(s.recent, c.detached()), s.size+c.size()
	if s.size < s.repository.sortBytes {
		return nil
	}
	if s.sortRecent(); s.size < s.repository.sortBytes/2 {
		return nil // few keys change often
	}
	err := s.spill(cursorOf(s.recent), 0)
	s.recent, s.size = nil, 0
	for n := len(s.runs); err == nil && n >= mergedRuns && s.runs[n-mergedRuns].level == s.runs[n-1].level; n = len(s.runs) {
		some := slices.Clone(s.runs[n-mergedRuns:])
		s.runs = s.runs[:n-mergedRuns]
		err = s.spill(merged(s.cursors(some)), some[0].level+1)
		remove(some)
	}
	if err != nil {
		return fmt.Errorf("cannot sort the changes in a temporary file: %w", err)
	}
	return nil
}

// sortRecent sorts the changes in memory, and leaves one for each key.
func (s *sorter) sortRecent() {
	at, kept := make(map[string]int, len(s.recent)), s.recent[:0]
	for _, c := range s.recent {
		if i, ok := at[string(c.key)]; !ok {
			at[string(c.key)], kept = len(kept), append(kept, c)
		} else if c.replaces(&kept[i].entry) {
			kept[i] = c
		}
	}
	clear(s.recent[len(kept):])
	slices.SortFunc(kept, func(a, b change) int { return bytes.Compare(a.key, b.key) })
	s.recent, s.size = kept, 0
	for i := range kept {
		s.size += kept[i].size()
	}
}

// spill writes a run.
func (s *sorter) spill(next cursor, level int) error {
	file, err := s.repository.newSpool(s.repository.TempDir)
	if err != nil {
		return err
	}
	run := &sortedRun{spool: file, level: level}
	s.runs = append(s.runs, run)
	var some []change
	for size := 0; ; {
		c, err := next()
		if err != nil {
			return err
		}
		if c != nil {
			some, size = append(some, *c), size+c.size()
		}
		if size >= blockBytes || c == nil && len(some) > 0 {
			b, err := run.write(appendChanges(nil, some))
			if err != nil {
				return err
			}
			run.blocks, some, size = append(run.blocks, b), nil, 0
		}
		if c == nil {
			return nil
		}
	}
}

// sorted returns the result. No change may be added afterwards.
func (s *sorter) sorted() cursor {
	s.sortRecent()
	return merged(append(s.cursors(s.runs), cursorOf(s.recent)))
}

func (s *sorter) close() { remove(s.runs) }

func remove(runs []*sortedRun) {
	for _, run := range runs {
		run.close()
	}
}

func (s *sorter) cursors(runs []*sortedRun) (out []cursor) {
	for _, run := range runs {
		blocks, next := run.blocks, cursorOf(nil)
		out = append(out, func() (*change, error) {
			if c, _ := next(); c != nil || len(blocks) == 0 {
				return c, nil
			}
			b, err := run.read(blocks[0])
			if err != nil {
				return nil, err
			}
			some, err := decodeChanges(b)
			if err != nil {
				return nil, errSpool(err)
			}
			blocks, next = blocks[1:], cursorOf(some)
			return next()
		})
	}
	return out
}

func cursorOf(changes []change) cursor {
	return func() (c *change, _ error) {
		if len(changes) > 0 {
			c, changes = &changes[0], changes[1:]
		}
		return c, nil
	}
}

// merged joins cursors, of which the first has the oldest changes.
func merged(cursors []cursor) cursor {
	if len(cursors) == 1 {
		return cursors[0]
	}
	older, newer := merged(cursors[:len(cursors)/2]), merged(cursors[len(cursors)/2:])
	var a, b *change
	return func() (c *change, err error) {
		if a == nil {
			a, err = older()
		}
		if b == nil && err == nil {
			b, err = newer()
		}
		switch {
		case err != nil:
		case b == nil || a != nil && bytes.Compare(a.key, b.key) < 0:
			c, a = a, nil
		case a == nil || !bytes.Equal(a.key, b.key):
			c, b = b, nil
		case b.replaces(&a.entry):
			c, a, b = b, nil, nil
		default:
			c, a, b = a, nil, nil
		}
		return c, err
	}
}
