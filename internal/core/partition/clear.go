package partition

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// A partition is cleared by range tombstones, as in Cassandra and RocksDB: one row deletes any number of keys. CLEARING.md has the rules.

// KeyRange is the keys in [Start, End).
type KeyRange struct{ Start, End []byte }

// Has reports whether a key is in the range.
func (r KeyRange) Has(key []byte) bool {
	return bytes.Compare(r.Start, key) <= 0 && bytes.Compare(key, r.End) < 0
}

// RangeTombstone deletes the rows of a range that are earlier than its time.
type RangeTombstone struct {
	KeyRange
	Time hlc.Timestamp
}

// RangeTombstones are in the order of their keys, and do not overlap. Those of a partition are the value of the row under TombstonesKey.
type RangeTombstones []RangeTombstone

// Encode returns the start, the end and the time of each range tombstone: the first two after their lengths, all numbers as uvarints.
func (all RangeTombstones) Encode() (b []byte) {
	for _, t := range all {
		b = varint.AppendBytes(b, t.Start)
		b = varint.AppendBytes(b, t.End)
		b = binary.AppendUvarint(b, uint64(t.Time))
	}
	return b
}

// DecodeRangeTombstones is the inverse of Encode. The result aliases b. Only rounds write such values, and checksums protect them.
func DecodeRangeTombstones(b []byte) (all RangeTombstones) {
	for in := (varint.Reader{Rest: b}); len(in.Rest) > 0; {
		t := RangeTombstone{KeyRange{in.Bytes(), in.Bytes()}, hlc.Timestamp(in.Number())}
		if !in.Bad {
			all = append(all, t)
		}
	}
	return all
}

// At returns when a key was last cleared, or 0.
func (all RangeTombstones) At(key []byte) hlc.Timestamp {
	i, found := slices.BinarySearchFunc(all, key, func(t RangeTombstone, key []byte) int {
		if t.Has(key) {
			return 0
		}
		if bytes.Compare(key, t.Start) < 0 {
			return 1
		}
		return -1
	})
	if !found {
		return 0
	}
	return all[i].Time
}

// Deletes reports whether they delete the encoded record of a row.
func (all RangeTombstones) Deletes(key, encoded []byte) bool {
	return len(all) > 0 && record.TimeOf(encoded) < all.At(key)
}

// Filter removes the rows that they delete, in place.
func (all RangeTombstones) Filter(rows Rows) Rows {
	if len(all) == 0 {
		return rows
	}
	return slices.DeleteFunc(rows, func(row Row) bool { return all.Deletes(row.Key, row.Record) })
}

// Latest returns the greatest time, or 0. Each clearing keeps the range tombstones of the earlier ones, so this time identifies them all.
func (all RangeTombstones) Latest() (latest hlc.Timestamp) {
	for _, t := range all {
		latest = max(latest, t.Time)
	}
	return latest
}

// RangesSince returns the ranges that were cleared at a time or later.
func (all RangeTombstones) RangesSince(since hlc.Timestamp) (ranges []KeyRange) {
	for _, t := range all {
		if t.Time >= since {
			ranges = append(ranges, t.KeyRange)
		}
	}
	return ranges
}

// With returns the range tombstones after some ranges were cleared at a later time.
func (all RangeTombstones) With(ranges []KeyRange, time hlc.Timestamp) RangeTombstones {
	for _, r := range ranges {
		next := RangeTombstones{{r, time}}
		for _, t := range all {
			before, after := t, t
			if bytes.Compare(r.Start, t.End) < 0 {
				before.End = r.Start
			}
			if bytes.Compare(r.End, t.Start) > 0 {
				after.Start = r.End
			}
			next = append(next, before, after)
		}
		all = slices.DeleteFunc(next, func(t RangeTombstone) bool { return bytes.Compare(t.Start, t.End) >= 0 })
	}
	slices.SortFunc(all, func(a, b RangeTombstone) int { return bytes.Compare(a.Start, b.Start) })
	return all
}

// RangeTombstones returns those that the rows of a head carry. Their row is the last one.
func (rows Rows) RangeTombstones() RangeTombstones {
	if len(rows) == 0 || !IsTombstonesKey(rows[len(rows)-1].Key) {
		return nil
	}
	rec, _ := rows[len(rows)-1].Decode() // the head has a checksum
	return DecodeRangeTombstones(rec.Payload)
}

// Clearing returns the value that the row under TombstonesKey needs for this round to clear some ranges. A program may write nothing
// after it.
func (r *Round) Clearing(ranges []KeyRange) (value []byte, ok bool) {
	key := TombstonesKey(r.HeadKey)
	if r.state(key) == nil {
		return nil, false
	}
	found := DecodeRangeTombstones(r.rows[string(key)].found.Record.Payload)
	return found.With(ranges, r.ballot.Time).Encode(), true
}

// IsClearingCopy reports whether a change is the copy of the range tombstones of another namespace. It then has no other part.
func IsClearingCopy(c *caspaxos.Change) bool {
	return c.Verb == caspaxos.Copy && len(c.Parts) == 1 && IsTombstonesKey(c.Parts[0].Key)
}

// copyClearing clears the ranges that the source of a copy has cleared last. The rows here have the ballots of this partition, so the
// range tombstones get one, too (rule 7).
func (r *Round) copyClearing(c *caspaxos.Change, version record.Version) caspaxos.Outcome {
	part := c.Parts[0]
	source := DecodeRangeTombstones(part.Value)
	value, ok := r.Clearing(source.RangesSince(source.Latest()))
	if !ok {
		return caspaxos.Outcome{Verdict: caspaxos.Declined}
	}
	r.rows[string(part.Key)].Replace(value, part.Version, version.Time)
	return caspaxos.Outcome{Verdict: caspaxos.Applied, Version: version, Number: 1}
}

// noteClearing finds out whether the last change has cleared some ranges. It then deletes their rows in the new head one by one: these are
// flushed with the ballot of this round or a later one, so the range tombstones would spare them (rule 2).
func (r *Round) noteClearing(c *caspaxos.Change, version record.Version) {
	i := slices.IndexFunc(r.touched, func(row *roundRow) bool { return IsTombstonesKey(row.carried.Key) && row.Changed() })
	if i < 0 {
		return
	}
	r.Cleared = true
	written := version
	if c.Verb == caspaxos.Copy {
		written = c.Parts[0].Version
	}
	tombstones := DecodeRangeTombstones(r.touched[i].Value())
	isCleared := func(key []byte) bool { return tombstones.At(key) == r.ballot.Time }
	for _, row := range r.carried {
		if isCleared(row.Key) && !mutant.On("carried-rows-not-cleared") {
			r.state(row.Key)
		}
	}
	for _, row := range r.rows {
		inHead := row.Changed() || row.carried.Record != nil
		if inHead && isCleared(row.carried.Key) {
			row.Replace(nil, written, version.Time)
		}
	}
}

// Clearings follows the range tombstones in an ordered feed. The zero value has seen none.
//
// A feed may repeat a change, also after later ones. So a consumer must neither clear a range twice, nor apply an old write after the
// range was cleared (rule 6).
type Clearings struct {
	// Last is the version of the last clearing.
	Last hlc.Timestamp
	// versions and places have, for each range, the version of its last clearing and the place of that in the feed.
	versions, places RangeTombstones
}

// Note takes a change of the row under TombstonesKey, with its version and its place. It reports false if that is a repetition.
func (c *Clearings) Note(value []byte, version, place hlc.Timestamp) bool {
	if version <= c.Last {
		return false
	}
	all := DecodeRangeTombstones(value)
	ranges := all.RangesSince(all.Latest())
	c.Last = version
	c.versions = c.versions.With(ranges, version)
	c.places = c.places.With(ranges, place)
	return true
}

// Any reports whether a range was cleared.
func (c *Clearings) Any() bool { return len(c.versions) > 0 }

// At returns the version of the last clearing of a key, or 0.
func (c *Clearings) At(key []byte) hlc.Timestamp { return c.versions.At(key) }

// Deletes reports whether a write with a version and a place was made before its key was cleared. The version alone does not say so, since
// a restored record keeps its old one.
func (c *Clearings) Deletes(key []byte, version, place hlc.Timestamp) bool {
	return version < c.versions.At(key) && place <= c.places.At(key)
}
