package changelog

import (
	"cmp"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Lookahead is what a Sequencer asks about the rows that its reader has not reached yet. Any majority of logs may answer.
type Lookahead interface {
	// Round returns the rows of all keys of the Paxos round that a row is from.
	Round(*Row) ([]*Row, error)
	// CarriedLocks returns the unread rows, at least up to a time, for which Row.CarriesLock holds.
	CarriedLocks(until hlc.Timestamp) ([]*Row, error)
	// Decided returns the effects of the keys of some rows, with each row as Evidence.Through.
	Decided([]*Row) ([]Effect, error)
	// Undelivered leaves out the writes that the consumer is known to have.
	Undelivered([]Effect) ([]Effect, error)
}

// Sequencer gives the writes of a conditional namespace their places in an ordered stream, so that each transaction is whole at every
// timestamp (rules 15 to 17).
type Sequencer struct {
	// Began is the watermark at which the reader began.
	Began hlc.Timestamp
	// ahead has the writes from unread rows that no watermark has passed yet.
	ahead []Effect
}

// Step is what an advance of the watermark adds to the stream.
type Step struct {
	// InTime stand at their own times, which may be beyond the new watermark. They may be repeated, also in later steps.
	InTime []Effect
	// Overdue have times that the old watermark has passed. They stand together right after it, in this order.
	Overdue []Effect
	// CarriedUntil is the time of the latest row that has carried one of the writes, or its lock. A reader with other logs may have to
	// get that far before it learns of the write.
	CarriedUntil hlc.Timestamp
}

// Advance takes the effects of the rows up to read. The watermark then moves to MaxRound before read, unless it is later already. After
// an error nothing has changed.
func (s *Sequencer) Advance(effects []Effect, watermark, read hlc.Timestamp, logs Lookahead) (step Step, err error) {
	effects = withoutFailed(append(slices.Clip(s.ahead), effects...))
	next := Before(read, MaxRound)
	if next > watermark {
		if effects, step.CarriedUntil, err = complete(effects, read, logs); err != nil {
			return Step{}, err
		}
		if step.Overdue, err = s.overdue(effects, watermark, logs); err != nil {
			return Step{}, err
		}
	}
	s.ahead = nil
	for _, e := range effects {
		if e.Row.Time > read && (e.At > next || next <= watermark) {
			s.ahead = append(s.ahead, e)
		}
	}
	step.InTime = slices.DeleteFunc(effects, func(e Effect) bool {
		return e.At <= watermark || e.verdict == presumed && e.Row.Time > read && e.At > next // the rest of its round is not known yet
	})
	return step, nil
}

// withoutFailed drops the refuted writes, and the presumed ones of the same transactions and rounds (rule 17).
func withoutFailed(effects []Effect) []Effect {
	type attempt struct {
		ballot record.Version
		at     hlc.Timestamp
	}
	failed := map[attempt]bool{}
	for _, e := range effects {
		if e.verdict == refuted && !mutant.On("feed-presumes-alone") {
			failed[attempt{e.Row.Record.Version, e.At}] = true
		}
	}
	return slices.DeleteFunc(effects, func(e Effect) bool {
		return e.verdict == refuted || e.verdict == presumed && failed[attempt{e.Row.Record.Version, e.At}]
	})
}

// complete adds the other writes of the transactions that the watermark is about to pass. A write from a row that was read has none
// that are missing. One from a later row may have: in that row's round, if the round carries it or unlocks its partition, and under locks that a majority first
// logged between read and that row.
func complete(effects []Effect, read hlc.Timestamp, logs Lookahead) (_ []Effect, carriedUntil hlc.Timestamp, _ error) {
	next, evaluated := Before(read, MaxRound), map[string]hlc.Timestamp{}
	search := relatedRows{logs: logs, read: read, rounds: map[record.Version]bool{}}
	for added := effects; len(added) > 0; effects = append(effects, added...) {
		rows, err := search.of(added)
		if err != nil {
			return nil, 0, err
		}
		slices.SortStableFunc(rows, func(a, b *Row) int { return Compare(b, a) })
		var wanted []*Row
		for _, r := range rows {
			if evaluated[string(r.Key)] < r.Time && r.carriesUpTo(next) {
				evaluated[string(r.Key)], wanted, carriedUntil = r.Time, append(wanted, r), max(carriedUntil, r.Time)
			}
		}
		if added, err = logs.Decided(wanted); err != nil {
			return nil, 0, err
		}
	}
	effects = withoutFailed(effects)
	for _, e := range effects {
		if e.Found && e.At <= next {
			carriedUntil = max(carriedUntil, e.Row.Time)
		}
	}
	return effects, carriedUntil, nil
}

// relatedRows finds the unread rows that may have more of the transactions of some writes. It asks for nothing twice.
type relatedRows struct {
	logs             Lookahead
	read, locksUntil hlc.Timestamp
	rounds           map[record.Version]bool
}

func (s *relatedRows) of(effects []Effect) (rows []*Row, _ error) {
	until := s.locksUntil
	for _, e := range effects {
		if e.verdict == refuted || e.Row.Time <= s.read || e.At > Before(s.read, MaxRound) || mutant.On("feed-no-lookahead") {
			continue
		}
		if e.AfterLock {
			until = max(until, e.Row.Time)
		}
		if ballot := e.Row.Record.Version; (e.Found || e.Row.LocksPartition) && !s.rounds[ballot] {
			round, err := s.logs.Round(e.Row)
			if err != nil {
				return nil, err
			}
			s.rounds[ballot], rows = true, append(rows, round...)
		}
	}
	if until == s.locksUntil {
		return rows, nil
	}
	s.locksUntil = until
	locks, err := s.logs.CarriedLocks(until)
	return append(rows, locks...), err
}

// carriesUpTo reports whether a row has a write or a lock from up to some time.
func (r *Row) carriesUpTo(t hlc.Timestamp) bool {
	writes, _ := r.Writes()
	return r.Lock != 0 && r.Lock <= t || len(writes) > 0 && writes[0].At <= t
}

// overdue returns the writes that the watermark has passed and that the consumer may lack. It may also have them, and then their keys
// must not go back. So all later writes of these keys up to the watermark are repeated.
func (s *Sequencer) overdue(effects []Effect, watermark hlc.Timestamp, logs Lookahead) (out []Effect, _ error) {
	var passed []Effect
	for _, e := range effects {
		if e.At <= watermark && Before(e.Row.Time, MaxRound) > s.Began {
			passed = append(passed, e)
		}
	}
	lacking, err := logs.Undelivered(slices.Clone(passed))
	if err != nil || len(lacking) == 0 {
		return nil, err
	}
	from := map[string]hlc.Timestamp{}
	for _, e := range lacking {
		from[string(e.Row.Key)] = min(e.At, cmp.Or(from[string(e.Row.Key)], hlc.Max))
	}
	seen := map[WriteID]bool{}
	for _, e := range passed {
		if first, ok := from[string(e.Row.Key)]; ok && e.At >= first && !seen[e.ID()] {
			seen[e.ID()], out = true, append(out, e)
		}
	}
	slices.SortStableFunc(out, func(a, b Effect) int { return cmp.Compare(a.At, b.At) })
	return out, nil
}
