package caspaxos

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/assert"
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

// Replies stay in the record of a key until it is written again, so they must be small.
const (
	maxReplyBytes   = 1 << 10
	maxRepliesBytes = 64 << 10
)

// NeedsValue reports whether Propose needs the payload of what was found.
func (f Found) NeedsValue(changes []Change) bool {
	c := &changes[0]
	if c.Verb == Copy && !f.Record.Locked() {
		replaces := f.Record.Written().Compare(c.Parts[0].Version) <= 0 && !mutant.On("copy-skips-expiries")
		writesNothing := f.Decided && len(changes) == 1
		return !replaces && !writesNothing
	}
	if c.When != Always || c.Verb != Put && c.Verb != Delete || f.Forgotten >= c.Since || c.Step != NoStep || f.Record.Locked() || f.NoRoom != 0 {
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
// the ballot, which a majority has promised unless f.Base is set. note is the encoded note for the log of changes, if there is such a log.
// REQUIRES: f.Full, or not f.NeedsValue(changes).
func (f Found) Propose(versions []record.Version, changes []Change) (next record.Record, outcomes []Outcome, note []byte) {
	ballot := versions[len(versions)-1]
	s := f.State(ballot.Time.Millis())
	own := func(key []byte) *State {
		if !bytes.Equal(key, changes[0].Key) {
			return nil
		}
		return s
	}
	outcomes = make([]Outcome, len(changes))
	size := s.CarriedBytes()
	for i := range changes {
		if s.Postpones(i, size) {
			outcomes[i].Verdict = Postponed
			continue
		}
		logged := len(s.writes)
		outcomes[i] = s.Execute(&changes[i], versions[i], own, maxReplyBytes)
		if size += len(outcomes[i].Reply); len(s.writes) > logged {
			size += len(s.rec.Payload)
		}
	}
	if !s.changed && (f.Decided || mutant.On("refused-by-undecided")) {
		return record.Record{}, outcomes, nil
	}
	if next = s.Record(ballot, maxRepliesBytes); f.Logged {
		note = s.Note(next).Encode()
	}
	return next, outcomes, note
}

// State returns the key as it is at a time, in milliseconds since 1970, with a ledger of its own.
func (f *Found) State(at int64) *State {
	s := &State{found: f, at: at, rec: f.Record, live: f.Record.IsLive(at)}
	if rec := f.Record; len(rec.Fields) > 0 {
		s.rec, s.lock, s.commits, s.replies = rec.WithReplies(nil).WithLock(nil).WithCommitRecords(nil).WithBase(0), rec.Lock(), rec.CommitRecords(), rec.Replies()
	}
	if f.Resolved != nil {
		s.commits = slices.DeleteFunc(s.commits, func(m record.CommitRecord) bool { return f.Resolved(m.Transaction) })
	}
	ledger := record.Ledger{}
	if f.Record.Ledger != nil {
		ledger = *f.Record.Ledger
	}
	ledger.Requests = slices.Clip(ledger.Requests)
	ledger.Forgotten = f.Forgotten // removing a dead record has removed its requests
	s.rec.Ledger = &ledger
	if f.Logged && !f.Decided {
		s.carried = new(changelog.Carry(f.Record, f.Note))
	}
	return s
}

// CarriedBytes returns by how much the writes of undecided rounds enlarge the note. They count towards MaxRoundBytes, so that a note
// stops growing while round after round fails.
func (s *State) CarriedBytes() int {
	if s.carried == nil {
		return 0
	}
	return s.carried.OverwrittenBytes()
}

// Current returns the key as the changes so far have left it.
func (s *State) Current() record.Record { return s.rec }

// FoundExpiry returns the expiry that the key had before all changes, or 0.
func (s *State) FoundExpiry() int64 { return s.found.Record.ExpiresAt }

// Restamp gives the last write of the key another version. That is for a state which no round will store.
func (s *State) Restamp(version record.Version) { s.rec.Ledger.Written = version }

// Changed reports whether the key has to be written.
func (s *State) Changed() bool { return s.changed }

// SizeBytes returns the size of the values that the key and its note have.
func (s *State) SizeBytes() int {
	size := len(s.rec.Payload)
	if s.lock != nil {
		size += len(s.lock.Payload)
	}
	for _, w := range s.writes[:max(len(s.writes)-1, 0)] {
		size += len(w.Value)
	}
	return size
}

// Record returns the key as a round writes it, without old requests, and with at most so many bytes of replies.
func (s *State) Record(ballot record.Version, repliesBytes int) record.Record {
	next := s.rec.WithLock(s.lock).WithCommitRecords(s.commits)
	if next.Kind == 0 {
		next.Kind = record.Tombstone // nobody has written the key, and that has to be decided, too
	}
	if assert.On {
		found := s.found.Record
		assert.That(ballot.Time > found.Version.Time, "a ballot is above the record that its round has found", ballot, found.Version)
		assert.That(s.found.Overtaken || next.Written().Compare(found.Written()) >= 0, "the version of a key never falls", next.Written(), found.Written())
		assert.That(next.Written().Time <= ballot.Time, "no write is later than its round", next.Written(), ballot)
		assert.That(s.lock == nil || s.lock.Version.Time > next.Written().Time, "a locked key is not written", next.Written())
	}
	next.Version = ballot
	var forgotten hlc.Timestamp
	next.Ledger.Requests, forgotten = next.Ledger.Requests.Since(hlc.At(s.at-KeepRequests.Milliseconds()), MaxRequests)
	next.Ledger.Forgotten = max(next.Ledger.Forgotten, forgotten)
	return next.WithBase(s.found.Base).WithReplies(s.replies.After(next.Ledger.Forgotten, repliesBytes))
}

// Note returns what the log of changes has to know besides the result of Record.
func (s *State) Note(next record.Record) changelog.Note {
	if s.carried != nil {
		return s.carried.With(s.writes, next)
	}
	return changelog.NoteAfter(s.found.Record).With(s.writes, next)
}
