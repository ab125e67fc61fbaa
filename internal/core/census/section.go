package census

import (
	"bytes"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// section is a range of keys that has a tally of its own.
type section struct {
	// blocks are in order, and the first one begins with the section.
	blocks []*block
	// total has all values, except those that have expired by clock.forgotten.
	total Tally
	// expiries has the values that expire soon, by their ticks.
	expiries map[int64]Tally
	// latest is at least the time of each row.
	latest hlc.Timestamp
}

// block is a range of keys that can be read at once. It ends where the next one begins.
type block struct {
	start []byte
	// records includes dead ones. lasting counts the values without an expiry, and expiring the others, also if they have expired.
	records, lasting, expiring int
	// lastTick is at least the tick of each expiry.
	lastTick int64
	// farTick divides the expiries: section.expiries has exactly those before it.
	farTick int64
}

func newBlock(start []byte) *block { return &block{start: bytes.Clone(start), farTick: math.MaxInt64} }

// mayBeLive returns at least how many values are live at a tick.
func (b *block) mayBeLive(tick int64) int {
	if b.lastTick <= tick {
		return b.lasting
	}
	return b.lasting + b.expiring
}

// find returns the index of a key's block.
func (s *section) find(key []byte) int {
	i, found := slices.BinarySearchFunc(s.blocks, key, func(b *block, key []byte) int { return bytes.Compare(b.start, key) })
	if found {
		return i
	}
	return i - 1
}

// count adds a row to its block, or with the sign -1 takes it off.
func (s *section) count(sign int64, row Row, c clock) {
	b := s.blocks[s.find(row.Key)]
	b.records += int(sign)
	s.latest = max(s.latest, row.Time)
	if !row.HasValue {
		return
	}
	tally := row.Tally()
	if row.ExpiresAt == 0 {
		b.lasting += int(sign)
		s.total.Add(sign, tally)
		return
	}
	tick := tickOf(row.ExpiresAt)
	b.expiring += int(sign)
	b.lastTick = max(b.lastTick, tick)
	if tick > c.horizon { // The horizon only rises, so no expiry of the block that section.expiries has is this late.
		b.farTick = min(b.farTick, tick)
	}
	switch {
	case tick >= b.farTick:
		s.total.Add(sign, tally)
	case tick > c.forgotten:
		s.total.Add(sign, tally)
		s.addExpiry(sign, tick, tally)
	}
	if b.expiring == 0 {
		b.lastTick, b.farTick = 0, math.MaxInt64
	}
}

func (s *section) addExpiry(sign, tick int64, tally Tally) {
	sum := s.expiries[tick]
	sum.Add(sign, tally)
	switch {
	case sum.Keys == 0:
		delete(s.expiries, tick)
	case s.expiries == nil:
		s.expiries = map[int64]Tally{tick: sum}
	default:
		s.expiries[tick] = sum
	}
}

// tally returns the tally at a tick. It reports false if a value may have expired that expiries lacks.
// REQUIRES: the tick is not before c.forgotten.
func (s *section) tally(tick int64, c clock) (_ Tally, ok bool) {
	if slices.ContainsFunc(s.blocks, func(b *block) bool { return b.farTick <= tick }) {
		return Tally{}, false
	}
	live := s.total
	if mutant.On("expired-keys-counted") {
		return live, true
	}
	for due := range s.ticksUpTo(tick, c) {
		live.Add(-1, s.expiries[due])
	}
	return live, true
}

// ticksUpTo yields at least the ticks of expiries up to one. It takes the shorter way: through the time, or through the map.
func (s *section) ticksUpTo(last int64, c clock) func(yield func(int64) bool) {
	return func(yield func(int64) bool) {
		if last-c.forgotten < int64(len(s.expiries)) {
			for tick := c.forgotten + 1; tick <= last && yield(tick); tick++ {
			}
			return
		}
		for tick := range s.expiries {
			if tick <= last && !yield(tick) {
				return
			}
		}
	}
}

// forget drops the values that have expired by a tick.
func (s *section) forget(tick int64, c clock) {
	for due := range s.ticksUpTo(tick, c) {
		s.total.Add(-1, s.expiries[due])
		delete(s.expiries, due)
	}
}

// due returns the first block that has to be read again, or nil.
func (s *section) due(c clock) *block {
	for i, b := range s.blocks {
		hasShrunk := i+1 < len(s.blocks) && b.records+s.blocks[i+1].records < BlockRecords/2
		if b.records > 2*BlockRecords || hasShrunk || b.farTick < c.horizon-horizonTicks/2 {
			return b
		}
	}
	return nil
}

// rebuild makes one block of the rows from the start of a block up to end, which is nil for the end of the section.
func (s *section) rebuild(start, end []byte, rows []Row, c clock) {
	for _, row := range rows {
		s.count(-1, row, c)
	}
	first, kept := s.find(start), len(s.blocks)
	if end != nil {
		kept = s.find(end)
		s.blocks[kept].start = bytes.Clone(end)
	}
	s.blocks = slices.Replace(s.blocks, first, kept, newBlock(start))
	for _, row := range rows {
		s.count(1, row, c)
	}
}
