package feed

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// rowSet has the rows of several logs, each once. The zero value is empty.
type rowSet struct {
	// byKey has the rows of each key, in order.
	byKey map[string][]*changelog.Row
	bytes int
	// maxNeed, unless it is 0, is how many slots count as a majority at most.
	maxNeed uint8
	// quorumAcked has the rows that have reached a majority since it was last emptied.
	quorumAcked []*changelog.Row
	// passed, unless it is nil, makes the set let go of a put or delete once a majority has it. Its row then waits in passing, and only the
	// version stays, which no other write has. That is for consumers that need no order.
	passed  map[record.Version]struct{}
	passing []*changelog.Row
}

func (s *rowSet) add(rows []*replicav1.Row, after hlc.Timestamp) error {
	for _, pb := range rows {
		if hlc.Timestamp(pb.GetTime()) <= after {
			continue
		}
		row, err := changelog.Decode(pb.GetVnode(), hlc.Timestamp(pb.GetTime()), pb.GetKey(), pb.GetContent())
		if err != nil {
			return err
		}
		if s.maxNeed != 0 {
			row.Need = min(row.Need, s.maxNeed)
		}
		passes := s.passed != nil && !row.Late && row.Record.Version.Changed == 0
		if _, known := s.passed[row.Record.Version]; known && passes {
			continue
		}
		if s.byKey == nil {
			s.byKey = map[string][]*changelog.Row{}
		}
		known := s.byKey[string(row.Key)]
		i, found := slices.BinarySearchFunc(known, row, changelog.Compare)
		wasOnMajority := found && known[i].OnMajority()
		if found {
			s.bytes -= known[i].SizeBytes()
			known[i].Merge(row)
			row = known[i]
		} else {
			s.byKey[string(row.Key)] = slices.Insert(known, i, row)
		}
		if passes && row.OnMajority() {
			s.pass(row, i)
		} else if s.bytes += row.SizeBytes(); row.OnMajority() && !wasOnMajority {
			s.quorumAcked = append(s.quorumAcked, row)
		}
	}
	return nil
}

// passedBytes is about how much memory a version in passed takes.
const passedBytes = 40

// pass lets go of a row, which has some index among those of its key.
func (s *rowSet) pass(row *changelog.Row, index int) {
	if rows := s.byKey[string(row.Key)]; len(rows) == 1 {
		delete(s.byKey, string(row.Key))
	} else {
		s.byKey[string(row.Key)] = slices.Delete(rows, index, index+1)
	}
	s.passed[row.Record.Version], s.passing, s.bytes = struct{}{}, append(s.passing, row), s.bytes+passedBytes
}

func (s *rowSet) drop(upTo hlc.Timestamp) {
	for v := range s.passed {
		if v.Time <= upTo {
			delete(s.passed, v)
			s.bytes -= passedBytes
		}
	}
	for key, rows := range s.byKey {
		n := 0
		for ; n < len(rows) && rows[n].Time <= upTo; n++ {
			s.bytes -= rows[n].SizeBytes()
		}
		if n == len(rows) {
			delete(s.byKey, key)
		} else if n > 0 {
			s.byKey[key] = slices.Delete(rows, 0, n)
		}
	}
	s.quorumAcked = slices.DeleteFunc(s.quorumAcked, func(r *changelog.Row) bool { return r.Time <= upTo })
}

// firstRegression returns the earliest time at which a key gets an older version than a dead one that it had long before, or hlc.Max.
// That happens if the dead record was collected, and a backup is restored.
func (s *rowSet) firstRegression(nowMillis int64) hlc.Timestamp {
	first := hlc.Max
	for _, rows := range s.byKey {
		newest := rows[0]
		for _, row := range rows[1:] {
			switch order := row.Record.Written().Compare(newest.Record.Written()); {
			case order > 0:
				newest = row
			case order < 0 && !newest.Record.IsLive(nowMillis) && newest.Time < changelog.Before(row.Time, changelog.MaxLag):
				first = min(first, row.Time)
			}
		}
	}
	return first
}

// lastCarriedLock returns the time of the last row with a carried lock up to some time, or 0.
func (s *rowSet) lastCarriedLock(upTo hlc.Timestamp) (last hlc.Timestamp) {
	for _, rows := range s.byKey {
		for _, row := range rows {
			if row.Time <= upTo && row.CarriesLock() {
				last = max(last, row.Time)
			}
		}
	}
	return last
}

func inTime(rows []*changelog.Row) []*changelog.Row {
	late := func(r *changelog.Row) bool { return r.Late }
	if !slices.ContainsFunc(rows, late) {
		return rows
	}
	return slices.DeleteFunc(slices.Clone(rows), late)
}
