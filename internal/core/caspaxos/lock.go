package caspaxos

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// This file has the steps of a transaction at one key. The rule numbers are those of internal/core/txn/DESIGN.md.

// Step says what a change is in a transaction.
type Step uint8

// The steps.
const (
	// NoStep: the change is not part of a transaction.
	NoStep Step = iota
	// Lock evaluates the condition and locks the key. The lock holds the new value.
	Lock
	// Abort refuses the transaction unless the key has voted.
	Abort
	// Resolve replaces the lock of a committed transaction by the new value. Unlock removes the lock of an aborted one.
	Resolve
	Unlock
)

// ReleasesLock reports whether the step removes a lock.
func (s Step) ReleasesLock() bool { return s == Resolve || s == Unlock }

// MaxCommitRecordBytes is the size of commit records at which a key refuses to be the primary key of further transactions.
const MaxCommitRecordBytes = 64 << 10

// VoteOf returns what a decided record says of a transaction: Locked, Applied, a refusal, RequestForgotten, or 0 if the key has not
// voted. forgotten is as in Found.
func VoteOf(rec record.Record, forgotten hlc.Timestamp, t record.Transaction) Outcome {
	ledger := record.Ledger{}
	if rec.Ledger != nil {
		ledger = *rec.Ledger
	}
	ledger.Forgotten = max(ledger.Forgotten, forgotten)
	s := State{rec: record.Record{Ledger: &ledger}, lock: rec.Lock(), commits: rec.CommitRecords()}
	return s.vote(t)
}

func (s *State) vote(t record.Transaction) Outcome {
	if l := s.lock; l != nil && l.ID == t.ID && l.Contents == t.Contents {
		return Outcome{Verdict: Locked, Version: l.Version, Number: l.Number, Secondaries: l.Secondaries, Present: s.rec, Repeated: true}
	}
	for _, m := range s.commits {
		if m.ID == t.ID && m.Contents == t.Contents {
			return Outcome{Verdict: Applied, Version: m.Version, Number: m.Number, Secondaries: m.Secondaries, Repeated: true}
		}
	}
	for r := range s.rec.Ledger.Requests.All() {
		if r.ID == t.ID && r.Contents == t.Contents {
			return Outcome{Verdict: Verdict(r.Verdict), Version: r.Version, Number: r.Number, Present: s.present(), Repeated: true}
		}
	}
	if s.rec.Ledger.Forgotten >= t.Since && !mutant.On("transaction-forgotten-without-trace") {
		return Outcome{Verdict: RequestForgotten}
	}
	return Outcome{}
}

// step applies a step of a transaction, and reports whether that has changed the key.
func (s *State) step(c *Change, version record.Version, at int64) (o Outcome, changed bool) {
	o = s.vote(c.Transaction)
	switch {
	case c.Step == Resolve && o.Verdict == Locked:
		s.resolve(c.Version, at)
		return Outcome{Verdict: Applied, Version: c.Version}, true
	case c.Step == Resolve: // somebody else was faster
		return Outcome{Verdict: Applied, Version: c.Version}, false
	case c.Step == Unlock && o.Verdict == Locked:
		s.lock, s.live = nil, s.rec.IsLive(at)
		return s.refuse(c, Aborted, version), true
	case o.Verdict != 0:
		// Without a record, only a promise says what is forgotten, and other replicas may not have made it yet (rule 6).
		return o, o.Verdict == RequestForgotten && s.rec.Kind == 0 && !mutant.On("forgotten-undecided")
	case c.Step == Lock:
		return s.lockFor(c, version, at)
	case mutant.On("given-up-unmarked"):
		return Outcome{Verdict: Aborted}, false
	}
	return s.refuse(c, Aborted, version), true
}

// lockFor locks a key that has not voted, or refuses to (rules 1 and 2).
func (s *State) lockFor(c *Change, version record.Version, at int64) (_ Outcome, changed bool) {
	if _, taken := s.rec.Ledger.Requests.Find(c.ID); taken || s.lock != nil && s.lock.ID == c.ID {
		return s.refuse(c, RequestReused, version), true
	}
	if s.found.NoRoom == NotWritable && !c.ReadOnly { // also for a Check: its lock could be the last one, which commits the writes
		return s.refuse(c, NotWritable, version), true
	}
	if s.lock != nil {
		return Outcome{Verdict: Blocked, Lock: s.lock}, false
	}
	if c.Primary == nil && (record.Record{}).WithCommitRecords(s.commits).CommitRecordBytes() >= MaxCommitRecordBytes {
		return s.refuse(c, Aborted, version), true
	}
	after := *s
	verdict, number := after.apply(c, version, at)
	switch {
	case verdict != Applied && mutant.On("refused-lock-unmarked"):
		return Outcome{Verdict: verdict, Present: s.present()}, false
	case verdict != Applied:
		return s.refuse(c, verdict, version), true
	case c.Verb == Check && mutant.On("condition-not-locked"):
		return Outcome{Verdict: Locked, Version: version, Present: s.rec}, false
	}
	if !s.live { // a locked value does not expire, so one that has must not come back
		s.rec = record.Record{Kind: record.Tombstone, Ledger: s.rec.Ledger}
	}
	s.lock = &record.Lock{Transaction: c.Transaction, Age: c.Age, Version: version, Number: number, Primary: c.Primary, Secondaries: c.Secondaries}
	if c.Verb != Check {
		s.lock.Kind, s.lock.ExpiresAt, s.lock.Payload = after.rec.Kind, after.rec.ExpiresAt, after.rec.Payload
	}
	return Outcome{Verdict: Locked, Version: version, Number: number, Secondaries: c.Secondaries, Present: s.rec}, true
}

// refuse notes that the key refuses a transaction.
func (s *State) refuse(c *Change, why Verdict, version record.Version) Outcome {
	s.remember(c.Transaction, why, version, 0)
	return Outcome{Verdict: why, Present: s.present()}
}

// resolve replaces the lock by the new value (rules 3 and 5).
func (s *State) resolve(written record.Version, at int64) {
	l := s.lock
	// A round that speculates on a stale row may lock it a second time. That run is discarded, so only earlier locks count here.
	if assert.On && l.Version.Time.Millis() < at {
		assert.That(written.Compare(l.Version) >= 0, "a transaction is no older than its locks", written, l.Version)
	}
	s.rec, s.lock = l.Resolved(s.rec, written), nil
	s.live = s.rec.IsLive(at)
	s.remember(l.Transaction, Applied, written, l.Number)
	if l.Primary == nil && !mutant.On("mark-not-kept") {
		s.commits = append(slices.Clip(s.commits), record.CommitRecord{Transaction: l.Transaction, Version: written, Number: l.Number, Secondaries: l.Secondaries})
	}
}
