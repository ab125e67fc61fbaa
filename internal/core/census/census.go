// Package census counts the keys that a replica has of a partition, and knows where among its tombstones the live ones are. So DBSIZE, INFO
// and RANDOMKEY need no scan. A census is derived from the stored rows, and is never stored itself. The package reads no rows: its caller
// reads those that Due asks for. See DESIGN.md.
package census

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// BlockRecords is how many records a block has after it was read. It is read again once it has twice as many.
var BlockRecords = metamorphic.Limit("census.BlockRecords", 1024, 4)

const (
	// horizonTicks is how far ahead expiries are kept one by one. That bounds their memory.
	horizonTicks = int64(2 * time.Hour / time.Millisecond / TickMillis)
	// rememberedTicks is how far back a tally can be asked for.
	rememberedTicks = int64(time.Minute / time.Millisecond / TickMillis)
)

// clock has ticks that only rise.
type clock struct {
	// The values that have expired by forgotten are in no tally. Later expiries than horizon are not kept one by one.
	forgotten, horizon int64
}

// Census is that of one replica. It is not safe for concurrent use.
type Census struct {
	// bounds has the first key of each section, and then the end of the last one. The first key is empty.
	bounds [][]byte
	// sections has nil for those without records.
	sections []*section
	// uncounted is the key from which on nothing was read yet.
	uncounted []byte
	clock     clock
}

// New returns a census that has read nothing. It keeps bounds: the empty key, the first key of each further section, and the end of the last one.
func New(bounds [][]byte, nowMillis int64) *Census {
	c := &Census{bounds: bounds, sections: make([]*section, len(bounds)-1)}
	c.Advance(nowMillis)
	return c
}

func (c *Census) end() []byte { return c.bounds[len(c.bounds)-1] }

// IsComplete reports whether all rows have been read once.
func (c *Census) IsComplete() bool { return bytes.Equal(c.uncounted, c.end()) }

// indexOf returns that of a key's section.
func (c *Census) indexOf(key []byte) int {
	i, found := slices.BinarySearchFunc(c.bounds, key, bytes.Compare)
	if found {
		return i
	}
	return i - 1
}

func (c *Census) sectionOf(key []byte) *section {
	i := c.indexOf(key)
	if c.sections[i] == nil {
		c.sections[i] = &section{blocks: []*block{newBlock(c.bounds[i])}}
	}
	return c.sections[i]
}

// Note counts a change of the stored row of a key. It reports whether Due should be called soon.
func (c *Census) Note(key []byte, was, is Row) (due bool) {
	if bytes.Compare(key, c.uncounted) >= 0 {
		return false
	}
	s := c.sectionOf(key)
	if was.exists() {
		s.count(-1, was, c.clock)
	}
	if is.exists() {
		s.count(1, is, c.clock)
	}
	return !was.exists() && s.blocks[s.find(key)].records == 2*BlockRecords+1
}

// Advance moves the census to a time, in milliseconds since 1970. It should be called about once a minute. It reports false if the clock
// was set back by so much that the census is of no use.
func (c *Census) Advance(nowMillis int64) bool {
	now := nowMillis / TickMillis
	next := clock{max(c.clock.forgotten, now-rememberedTicks), max(c.clock.horizon, now+horizonTicks)}
	for _, s := range c.sections {
		if s != nil {
			s.forget(next.forgotten, c.clock)
		}
	}
	c.clock = next
	return now >= next.forgotten
}

// Due returns the range whose first records have to be read next, and passed to Read. It reports false if there is none.
func (c *Census) Due() (_ partition.KeyRange, ok bool) {
	for i, s := range c.sections {
		if s == nil || bytes.Compare(c.bounds[i+1], c.uncounted) > 0 {
			continue
		}
		if b := s.due(c.clock); b != nil {
			return partition.KeyRange{Start: b.start, End: c.bounds[i+1]}, true
		}
	}
	return partition.KeyRange{Start: c.uncounted, End: c.end()}, !c.IsComplete()
}

// Read takes all rows of a range, in order. The range begins with that of Due, and ends with it or earlier.
// REQUIRES: the rows have each change that was noted, and no other.
func (c *Census) Read(r partition.KeyRange, rows []Row) {
	if bytes.Compare(r.Start, c.uncounted) < 0 {
		i := c.indexOf(r.Start)
		if bytes.Equal(r.End, c.bounds[i+1]) {
			r.End = nil
		}
		c.sections[i].rebuild(r.Start, r.End, rows, c.clock)
		return
	}
	if s := c.sections[c.indexOf(r.Start)]; s != nil { // it has records before the range
		s.blocks = append(s.blocks, newBlock(r.Start))
	}
	for _, row := range rows {
		c.sectionOf(row.Key).count(1, row, c.clock)
	}
	c.uncounted = bytes.Clone(r.End)
}

// Clear empties the range of a range tombstone, and reports whether that deletes all its rows. Otherwise, or if that is not known, it
// changes nothing.
func (c *Census) Clear(t partition.RangeTombstone) bool {
	first, end := c.indexOf(t.Start), c.indexOf(t.End)
	isAligned := bytes.Equal(c.bounds[first], t.Start) && bytes.Equal(c.bounds[end], t.End)
	hasLaterRows := func(s *section) bool { return s != nil && s.latest >= t.Time }
	if !c.IsComplete() || !isAligned || slices.ContainsFunc(c.sections[first:end], hasLaterRows) {
		return false
	}
	clear(c.sections[first:end])
	return true
}

// Tallies returns those of the sections that have keys at a time, in milliseconds since 1970, without some of their rows. It reports false
// if they are not known.
func (c *Census) Tallies(nowMillis int64, without []Row) (tallies []SectionTally, ok bool) {
	now := nowMillis / TickMillis
	if !c.IsComplete() || now < c.clock.forgotten {
		return nil, false
	}
	for i, s := range c.sections {
		tallies = append(tallies, SectionTally{Start: c.bounds[i]})
		if s == nil {
			continue
		}
		if tallies[i].Tally, ok = s.tally(now, c.clock); !ok {
			return nil, false
		}
	}
	for _, row := range without {
		if row.IsCountedAt(nowMillis) {
			tallies[c.indexOf(row.Key)].Add(-1, row.Tally())
		}
	}
	return slices.DeleteFunc(tallies, func(t SectionTally) bool { return t.Keys == 0 }), true
}

// Latest returns at least the time of each row.
func (c *Census) Latest() (latest hlc.Timestamp) {
	for _, s := range c.sections {
		if s != nil {
			latest = max(latest, s.latest)
		}
	}
	return latest
}

// Pick returns a block within some ranges of whole sections, and about how many live keys these ranges have. The more keys a block has, the
// more random numbers choose it. The keys in without do not count; they must be live, and in order.
func (c *Census) Pick(ranges []partition.KeyRange, nowMillis int64, without [][]byte, random uint64) (_ partition.KeyRange, keys int) {
	weigh := func(b *block, end []byte) int {
		from, _ := slices.BinarySearchFunc(without, b.start, bytes.Compare)
		to, _ := slices.BinarySearchFunc(without, end, bytes.Compare)
		return max(b.mayBeLive(nowMillis/TickMillis)-(to-from), 0)
	}
	for b, end := range c.blocksIn(ranges) {
		keys += weigh(b, end)
	}
	skipped := int(random % uint64(max(keys, 1)))
	for b, end := range c.blocksIn(ranges) {
		if skipped -= weigh(b, end); skipped < 0 {
			return partition.KeyRange{Start: b.start, End: end}, keys
		}
	}
	return partition.KeyRange{}, 0
}

// blocksIn yields the blocks of the sections that begin in some ranges, with their ends.
func (c *Census) blocksIn(ranges []partition.KeyRange) func(yield func(_ *block, end []byte) bool) {
	return func(yield func(*block, []byte) bool) {
		for i, s := range c.sections {
			if s == nil || !slices.ContainsFunc(ranges, func(r partition.KeyRange) bool { return r.Has(c.bounds[i]) }) {
				continue
			}
			for j, b := range s.blocks {
				end := c.bounds[i+1]
				if j+1 < len(s.blocks) {
					end = s.blocks[j+1].start
				}
				if !yield(b, end) {
					return
				}
			}
		}
	}
}
