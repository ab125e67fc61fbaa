package caspaxos

import (
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// copyRows applies a Copy, also where clients find no room or may not write. It needs no entry in a ledger: the copier repeats its changes
// in their order, which does no harm. The Number of the outcome is how many parts the change had.
func copyRows(c *Change, version record.Version, rows Rows) Outcome {
	states := make([]*State, len(c.Parts))
	for i := range c.Parts {
		switch states[i] = rows(c.Parts[i].Key); {
		case states[i] == nil:
			return Outcome{Verdict: Declined}
		case states[i].blocks(): // by a read of several keys
			return Outcome{Verdict: Blocked, Lock: states[i].lock, LockedKey: c.Parts[i].Key}
		}
	}
	for i, s := range states {
		if before := changelog.WriteOf(s.rec); s.copy(&c.Parts[i]) {
			s.wrote(before, version.Time, 0)
		}
	}
	return Outcome{Verdict: Applied, Version: version, Number: int64(len(c.Parts))}
}

// copy stores a part of a Copy, and reports whether it has. Unlike a restore, it replaces the same version, whose expiry may have changed.
// It also deletes an absent key, which a minority may have.
func (s *State) copy(part *Change) bool {
	if order := s.rec.Written().Compare(part.Version); order > 0 || order == 0 && mutant.On("copy-skips-expiries") {
		return false
	}
	s.set(part)
	return true
}

// set gives the key the value and the version of a part of a Copy.
func (s *State) set(part *Change) {
	ledger := *s.rec.Ledger
	ledger.Written = part.Version
	if s.rec = (record.Record{Kind: record.Tombstone, Ledger: &ledger}); part.Verb == Put {
		s.rec.Kind, s.rec.Payload, s.rec.ExpiresAt = record.Value, part.Value, part.ExpiresAt
	}
	s.live = s.rec.IsLive(s.at)
}

// Value returns the value of the key, or nil.
func (s *State) Value() []byte { return s.present().Payload }

// Replace gives the key a value that never expires, or deletes it if that is nil. Neither a lock nor a later version prevents that. The
// key then has at least a version, and its log shows the write at a time.
func (s *State) Replace(value []byte, version record.Version, at hlc.Timestamp) {
	part := Change{Verb: Put, Value: value, Version: version}
	if value == nil {
		part.Verb = Delete
	}
	if s.rec.Written().Compare(version) > 0 {
		part.Version = s.rec.Written()
	}
	before := changelog.WriteOf(s.rec)
	s.lock = nil
	s.set(&part)
	s.wrote(before, at, 0)
}
