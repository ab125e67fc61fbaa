package caspaxos

import (
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Rows returns the state of a key that the rounds of a register write, or nil for other keys. A key by itself is the only row of its
// register. The head of a partition has many.
type Rows func(key []byte) *State

// Execute applies a change to the rows of the register s, whose ledger notes the request. The steps of a transaction are noted by their
// rows instead. A program that writes is declined if its reply has more than replyBytes.
func (s *State) Execute(c *Change, version record.Version, rows Rows, replyBytes int) (o Outcome) {
	defer func() { s.presentBytes += len(o.Present.Payload) }()
	if c.Verb == Copy {
		return copyRows(c, version, rows)
	}
	row := s
	if c.Verb != Commit && c.Verb != Run {
		if row = rows(c.Key); row == nil {
			return Outcome{Verdict: Declined}
		}
	}
	if c.Step == Lock && len(c.Ranges) > 0 {
		return row.lockWithRanges(c, version, rows)
	}
	if c.Step != NoStep || c.Verb == Settle || c.Verb == Restore {
		return row.idempotent(c, version)
	}
	if o, known := s.Recall(c); known {
		if c.Verb == Commit && o.Verdict != Applied && o.Number < int64(len(c.Parts)) {
			row = rows(c.Parts[o.Number].Key)
		}
		if row != nil && c.Verb != Run {
			if o.Present = row.present(); c.Verb == SetExpiry {
				o.Version = row.rec.Written()
			}
		}
		return o
	}
	var wrote bool
	if c.Verb == Commit || c.Verb == Run {
		tx := &Tx{rows: rows, version: version, verb: c.Verb, readOnly: c.ReadOnly, mayLock: c.Verb == Run && s.found.MayLock}
		o, wrote = tx.run(c, replyBytes)
		if (o.Verdict == TooLarge || tx.longReply) && tx.mayLock {
			return Outcome{Verdict: NeedsLock}
		}
	} else {
		o = row.change(c, version)
		wrote = o.Verdict == Applied
	}
	// A refused change that a replica may have accepted is noted as well. Otherwise that replica's record
	// could win later, and the change would take effect after its client was told that it was refused.
	if wrote || c.Sent && !c.ReadOnly && o.Verdict != Blocked && !mutant.On("refusal-unmarked") {
		if len(o.Reply) > replyBytes { // it has written nothing
			s.Remember(c.Transaction, Outcome{Verdict: Declined}, version)
		} else {
			s.Remember(c.Transaction, o, version)
		}
	}
	return o
}

// Remember notes the verdict, the number and the reply of a request in the ledger of the register.
func (s *State) Remember(request record.Transaction, o Outcome, version record.Version) {
	if len(o.Reply) > 0 {
		s.replies = s.replies.Append(version.Time, o.Reply)
	}
	s.remember(request, o.Verdict, version, o.Number)
	s.changed = true
}

// Try applies a change of one key without noting its request, and returns the key as that leaves it.
func (s *State) Try(c *Change, version record.Version) (Outcome, record.Record) {
	o := s.change(c, version)
	return o, s.rec
}

// Recall returns the outcome of an earlier attempt, or RequestForgotten. It reports false if there was none. A program that only
// reads is noted if it was large, and runs again if it is not found.
func (s *State) Recall(c *Change) (_ Outcome, known bool) {
	if c.ReadOnly && (c.ID == 0 || !s.found.MayLock) {
		return Outcome{}, false
	}
	ledger, replies := s.rec.Ledger, s.replies
	r, ok := ledger.Requests.Find(c.ID)
	if !ok && ledger.Forgotten >= c.Since && s.found.Earlier != nil {
		page := s.found.Earlier(c)
		ledger, replies = page.Ledger, page.Replies()
		r, ok = ledger.Requests.Find(c.ID)
	}
	switch {
	case !ok || mutant.On("requests-not-kept"):
		return Outcome{Verdict: RequestForgotten}, ledger.Forgotten >= c.Since && !c.ReadOnly && !mutant.On("forgotten-without-trace")
	case r.Contents != c.Contents:
		return Outcome{Verdict: RequestReused, Repeated: true}, true
	}
	return Outcome{Verdict: Verdict(r.Verdict), Version: r.Version, Number: r.Number, Reply: replies.Find(r.Version.Time), Repeated: true}, true
}

func (s *State) blocks() bool { return s.lock != nil && !mutant.On("lock-ignored") }

// change applies a change of one key that is not part of a transaction.
func (s *State) change(c *Change, version record.Version) (o Outcome) {
	if s.blocks() {
		return Outcome{Verdict: Blocked, Lock: s.lock, LockedKey: c.Key}
	}
	before := changelog.WriteOf(s.rec)
	o.Present = s.present()
	if o.Verdict, o.Number = s.apply(c, version, s.at); o.Verdict != Applied {
		return o
	}
	if o.Version = version; c.Verb == SetExpiry {
		o.Version = s.rec.Written()
	}
	s.wrote(before, version.Time, 0)
	return o
}

// idempotent applies a change that does no harm if it comes twice.
func (s *State) idempotent(c *Change, version record.Version) (o Outcome) {
	before, changed := changelog.WriteOf(s.rec), false
	switch {
	case c.Step != NoStep:
		o, changed = s.step(c, version, s.at)
	case c.Verb == Settle:
		if mutant.On("settled-by-its-ballot") {
			s.rec.Ledger.Written = version
		}
		o, changed = Outcome{Verdict: Applied, Version: s.rec.Written()}, true
	case s.blocks():
		o = Outcome{Verdict: Blocked, Lock: s.lock}
	case s.lacksRoom(c.Value):
		o.Verdict = s.found.NoRoom
	default:
		o, changed = Outcome{Verdict: Applied, Version: c.Version}, s.restore(c, s.at)
	}
	var averted int64
	if c.Step == Resolve {
		version = c.Version
		// A value that had expired before it was locked has become a tombstone.
		if s.found.LogsAverted && before.ExpiresAt <= version.Time.Millis() && !mutant.On("expiry-not-averted") {
			averted = before.ExpiresAt
		}
	}
	if o.Verdict == Blocked {
		o.LockedKey = c.Key
	}
	if s.changed = s.changed || changed; changed && o.Verdict == Applied {
		s.wrote(before, version.Time, averted)
	}
	return o
}

// wrote notes that a change was applied at a time. averted is as in changelog.Write.
func (s *State) wrote(before changelog.Write, at hlc.Timestamp, averted int64) {
	if s.changed = true; s.found.Logged && !before.ShownBy(s.rec) {
		w := changelog.WriteOf(s.rec)
		w.At, w.Averted = at, averted
		s.writes = append(s.writes, w)
	}
}
