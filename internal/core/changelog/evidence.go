package changelog

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Effect is a write that has taken effect, with the row that records it.
type Effect struct {
	Write
	Row *Row
	// AfterLock says that the write may belong to a transaction with keys in other registers.
	AfterLock bool
	// verdict is for the Sequencer, which passes on only the writes that have taken effect.
	verdict verdict
}

// verdict is what the evidence of one key says of a write in a row.
type verdict uint8

const (
	proven verdict = iota
	// presumed: the key has no record. Either the round has failed, or its record was collected or cleared (rule 17).
	presumed
	// refuted: the write has not taken effect through this row.
	refuted
)

// WriteID identifies a write, which may appear in several rows.
type WriteID struct {
	Key       string
	at        hlc.Timestamp
	version   record.Version
	expiresAt int64
}

// ID returns that of the write.
func (e Effect) ID() WriteID { return WriteID{string(e.Row.Key), e.At, e.Version, e.ExpiresAt} }

// Evidence is what a reader knows of one key.
type Evidence struct {
	// Rows are in order, and none is Late. Those up to UpTo are to be evaluated. Of the later ones, none is left out before the last.
	Rows []*Row
	UpTo hlc.Timestamp
	// Through, unless it is 0, is the time of a later row from which Decided has to take the writes and the lock that it carries.
	Through hlc.Timestamp
	// Current is what a quorum holds, or nil if that was not read. Its kind is 0 if there is no record.
	Current *record.Record
	// Cleared is when range tombstones last covered the key, or 0. It is read after Current.
	Cleared hlc.Timestamp
	// Complete says that there are no more rows that could matter.
	Complete bool
	// NowMillis is the time that decides what has expired.
	NowMillis int64
}

// countUpTo returns how many rows are to be evaluated.
func (e *Evidence) countUpTo() int {
	if i := slices.IndexFunc(e.Rows, func(r *Row) bool { return r.Time > e.UpTo }); i >= 0 {
		return i
	}
	return len(e.Rows)
}

// Joined returns the writes of a key of an ordinary namespace that a watch has to deliver, or false if the evidence is not enough.
//
// A write that only a minority has may be lost with a disk, and a cache would keep a value that never was (rule 5). It is delivered if a
// quorum has it or a later one. That is true of every write that was acknowledged, until its key is dead and collected.
func (e *Evidence) Joined() (effects []Effect, enough bool) {
	// Of the rows from r on, onMajority is the greatest version that a majority has, and dead the greatest that is dead. Searching forwards
	// from each row would take quadratic time for a hot key.
	var onMajority, dead record.Version
	for _, r := range slices.Backward(e.Rows) {
		covers := func(v record.Version) bool { return v.Compare(r.Record.Version) >= 0 }
		if r.OnMajority() && !covers(onMajority) {
			onMajority = r.Record.Version
		}
		if !r.Record.IsLive(e.NowMillis) && !covers(dead) {
			dead = r.Record.Version
		}
		switch {
		case r.Time > e.UpTo:
			continue
		case covers(onMajority) || mutant.On("feed-agree"):
		case e.Current == nil:
			return nil, false
		case e.Current.Kind != 0:
			if !covers(e.Current.Version) {
				continue
			}
		case covers(dead):
		case !e.Complete:
			return nil, false
		default:
			continue
		}
		effects = append(effects, Effect{Write: WriteOf(r.Record), Row: r})
	}
	slices.Reverse(effects)
	return effects, true
}

// Decided is Joined for a conditional namespace, where a record that a minority has accepted may or may not have taken effect. It has
// if a later round that is decided came after it, so the rows are followed backwards from such a round, the anchor.
//
// A transaction writes its keys after it has locked them, with the time of its last lock. So the anchor must have no lock up to UpTo,
// and the effects include such writes from beyond UpTo. Otherwise a watermark could pass a part of a transaction.
//
// The result is for a Sequencer. It includes the writes of failed rounds, which are evidence about the other keys of these rounds.
func (e *Evidence) Decided() (effects []Effect, enough bool) {
	count := e.countUpTo()
	if count == 0 && e.Through == 0 {
		return nil, true
	}
	// absentAt, unless it is 0, is when what took effect next has found no record. If there was one, it was collected or cleared.
	known, end, absentAt := verdicts{}, e.anchor(count)+1, hlc.Timestamp(0)
	if end == 0 {
		if e.Current == nil || !e.Complete || e.waitsFor(NewRow(0, nil, *e.Current, nil).Lock) {
			return nil, false
		}
		known.add(dotsOf(*e.Current), proven)
		if end = len(e.Rows); e.Current.Kind == 0 {
			absentAt = hlc.At(e.NowMillis)
		}
	}
	firstLock := slices.IndexFunc(e.Rows[:end], func(r *Row) bool { return r.Lock != 0 })
	for i, r := range slices.Backward(e.Rows[:end]) {
		writes, after := r.Writes()
		took := known.of(dotOf(r.Record.Version))
		switch {
		case r.OnMajority() || mutant.On("feed-agree"):
			took = proven
		case took != refuted || absentAt == 0:
		case r.collectableAt(absentAt) || r.Time < e.Cleared && !mutant.On("feed-forgets-clearings"):
			took = presumed
		case e.Current == nil: // so Cleared is not known
			return nil, false
		}
		for _, w := range slices.Backward(writes) {
			// A write that took effect proves those before it. The time of one that was found proves nothing of its expiry.
			if !w.Found && r.Note != nil {
				took = min(took, known.of(r.dotOf(w)))
			}
			effect := Effect{w, r, firstLock >= 0 && firstLock < i, took}
			if e.Current != nil && w.ShownBy(*e.Current) {
				effect.verdict = proven
			}
			if i < count || w.At < Before(r.Time, MaxRound) || w.Averted != 0 {
				effects = append(effects, effect)
			}
		}
		if took != refuted && r.Note != nil {
			if absentAt = 0; after[len(after)-2].Time == 0 && after[len(after)-1].Time == 0 {
				absentAt = r.Time
			}
			known.add(after, took)
		}
	}
	slices.Reverse(effects)
	return effects, true
}

// dotOf returns the dot of a write that the row's own round has made.
func (r *Row) dotOf(w Write) Dot {
	if w.At == w.Version.Time { // perhaps of a transaction, whose version is from another node
		return dotOf(w.Version)
	}
	return Dot{w.At, r.Record.Version.Incarnation}
}

// verdicts has the best verdicts on the ballots and writes of a key.
type verdicts map[Dot]verdict

func (vs verdicts) of(d Dot) verdict { return min(vs.exactly(d), vs.exactly(Dot{Time: d.Time})) }

func (vs verdicts) exactly(d Dot) verdict {
	if v, ok := vs[d]; ok {
		return v
	}
	return refuted
}

func (vs verdicts) add(dots []Dot, v verdict) {
	for _, d := range dots {
		if mutant.On("feed-times-alone") {
			d.Incarnation = 0
		}
		vs[d] = min(v, vs.exactly(d))
	}
}

// anchor returns the index of the first row that settles the fate of so many rows, or -1.
func (e *Evidence) anchor(count int) int {
	doubts := false
	for i, r := range e.Rows {
		if i >= count-1 && r.Time >= e.Through && r.OnMajority() && !e.waitsFor(r.Lock) && (r.Note != nil || !doubts) {
			return i
		}
		doubts = doubts || !r.OnMajority()
	}
	return -1
}

func (e *Evidence) waitsFor(lock hlc.Timestamp) bool {
	return lock != 0 && lock <= e.UpTo && !mutant.On("feed-passes-locks")
}

// collectableAt reports whether garbage collection may have removed the record of a row by some time.
func (r *Row) collectableAt(t hlc.Timestamp) bool {
	t = Before(t, MinDeadAge)
	return r.Time <= t && !r.Record.IsLive(t.Millis())
}
