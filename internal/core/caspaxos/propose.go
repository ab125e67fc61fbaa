package caspaxos

import (
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// How long a record remembers the requests that have written it.
const (
	KeepRequests = 30 * time.Second
	MaxRequests  = 256
)

// NeedsValue reports whether Propose needs the payload of what was found.
func (f Found) NeedsValue(changes []Change) bool {
	c := &changes[0]
	if c.When != Always || c.Verb != Put && c.Verb != Delete || f.Forgotten >= c.Since || c.Step != NoStep || f.Record.Locked() {
		return true
	}
	_, known := f.requests().Find(c.ID)
	return known
}

func (f Found) requests() record.Requests {
	if f.Record.Ledger == nil {
		return nil
	}
	return f.Record.Ledger.Requests
}

// Propose applies changes, in order, to what was found, and returns the record that the round has to write. If its kind is 0, nothing has
// to be written, and the outcomes are final. Otherwise they are final once a majority has accepted the record.
//
// versions has the version of each change, in ascending order. All are greater than that of the record that was found. The last one is
// the ballot that a majority has promised.
// REQUIRES: f.Full, or not f.NeedsValue(changes).
func (f Found) Propose(versions []record.Version, changes []Change) (next record.Record, outcomes []Outcome) {
	ballot := versions[len(versions)-1]
	at := ballot.Time.Millis()
	s := f.state(at)
	outcomes = make([]Outcome, len(changes))
	changed, logged := false, 0
	for i := range changes {
		if logged > maxLoggedBytes {
			outcomes[i].Verdict = Postponed
			continue
		}
		var wrote bool
		before := changelog.WriteOf(s.rec)
		if c := &changes[i]; c.Step == NoStep {
			outcomes[i], wrote = s.change(c, versions[i], at)
		} else {
			outcomes[i], wrote = s.step(c, versions[i], at)
		}
		changed = changed || wrote
		if f.Logged && wrote && outcomes[i].Verdict == Applied && !before.ShownBy(s.rec) {
			w := changelog.WriteOf(s.rec)
			if changes[i].Step != Resolve {
				w.At = versions[i].Time
			}
			outcomes[i].Wrote, logged = &w, logged+len(w.Value)
		}
	}
	if !changed && (f.Decided || mutant.On("refused-by-undecided")) {
		return record.Record{}, outcomes
	}
	next = s.rec.WithLock(s.lock).WithCommitRecords(s.commits)
	if next.Kind == 0 {
		next.Kind = record.Tombstone // nobody has written the key, and that has to be decided, too
	}
	next.Version = ballot
	var forgotten hlc.Timestamp
	next.Ledger.Requests, forgotten = next.Ledger.Requests.Since(hlc.At(at-KeepRequests.Milliseconds()), MaxRequests)
	next.Ledger.Forgotten = max(next.Ledger.Forgotten, forgotten)
	return next, outcomes
}

// maxLoggedBytes is after how many bytes of values a round makes no further change, if each of them goes into a log.
const maxLoggedBytes = 1 << 20

// state returns the key as it is at a time, with a ledger of its own.
func (f Found) state(at int64) state {
	s := state{rec: f.Record.WithLock(nil).WithCommitRecords(nil), live: f.Record.IsLive(at), lock: f.Record.Lock(), commits: f.Record.CommitRecords()}
	if f.Resolved != nil {
		s.commits = slices.DeleteFunc(s.commits, func(m record.CommitRecord) bool { return f.Resolved(m.Transaction) })
	}
	ledger := record.Ledger{}
	if f.Record.Ledger != nil {
		ledger = *f.Record.Ledger
	}
	ledger.Forgotten = f.Forgotten // removing a dead record has removed its requests
	s.rec.Ledger = &ledger
	return s
}

// change applies a change that is not part of a transaction, and reports whether the key has to be written for it.
func (s *state) change(c *Change, version record.Version, at int64) (o Outcome, changed bool) {
	if c.Verb == Settle {
		if mutant.On("settled-by-its-ballot") {
			s.rec.Ledger.Written = version
		}
		return Outcome{Verdict: Applied, Version: s.rec.Written()}, true
	}
	if r, ok := s.rec.Ledger.Requests.Find(c.ID); ok && !mutant.On("requests-not-kept") {
		o = Outcome{Verdict: Verdict(r.Verdict), Version: r.Version, Number: r.Number, Present: s.present(), Repeated: true}
		if c.Verb == SetExpiry {
			o.Version = s.rec.Written()
		}
		if r.Contents != c.Contents {
			o.Verdict = RequestReused
		}
		return o, false
	}
	switch {
	case c.Verb != Restore && s.rec.Ledger.Forgotten >= c.Since && !mutant.On("forgotten-without-trace"):
		return Outcome{Verdict: RequestForgotten}, false
	case s.lock != nil && !mutant.On("lock-ignored"):
		return Outcome{Verdict: Blocked, Lock: s.lock}, false
	case c.Verb == Restore: // doing it twice does no harm
		return Outcome{Verdict: Applied, Version: c.Version}, s.restore(c, at)
	}
	o.Present = s.present()
	o.Verdict, o.Number = s.apply(c, version, at)
	switch {
	case o.Verdict == Applied && c.Verb == SetExpiry:
		o.Version = s.rec.Written()
	case o.Verdict == Applied:
		o.Version = version
	case !c.Sent || mutant.On("refusal-unmarked"):
		return o, false
	}
	// A refused change that a replica may have accepted is noted as well. Otherwise that replica's record
	// could win later, and the change would take effect after its client was told that it was refused.
	s.remember(c.Transaction, o.Verdict, version, o.Number)
	return o, true
}
