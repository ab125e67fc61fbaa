package caspaxos

import (
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Verb says what a change does to a key.
type Verb uint8

// The verbs.
const (
	// Settle writes again what was found, so that a majority has it.
	Settle Verb = iota
	Put
	Delete
	// Add adds to a number.
	Add
	// Append adds bytes to the end of the value.
	Append
	// SetExpiry changes when the value expires. The value keeps its version.
	SetExpiry
	// Check only evaluates the condition.
	Check
	// Restore stores a value with the version that it had, unless the key has a later one.
	Restore
	// Commit applies all Parts, or none.
	Commit
	// Run runs a Program.
	Run
	// Copy applies all Parts, which are puts and deletes of another namespace, with the versions and expiries that they have there.
	Copy
)

// Verdict is what became of a change. The numbers are part of the format of records.
type Verdict uint8

// The verdicts.
const (
	Applied Verdict = iota + 1
	ConditionFailed
	// NoValue: the change needs a value, and there is none.
	NoValue
	NotANumber
	Overflow
	// TooLong: the value would be longer than is allowed.
	TooLong

	// RequestForgotten: it is no longer known whether an earlier attempt has written the key.
	RequestForgotten
	// RequestReused: the identifier of the request belongs to another one.
	RequestReused

	// Aborted: the key refuses the transaction for a reason other than its own condition or operation.
	Aborted
	// Locked: the transaction has locked the key.
	Locked
	// Blocked: another transaction has locked the key, so the change has to wait.
	Blocked
	// Postponed: the round has written as much as one may, so the change is left to the next.
	Postponed

	// Declined: the program cannot run within a round of this register.
	Declined
	// DiskFull: there is no room for values. PartitionFull: there is none for more or longer ones.
	DiskFull
	PartitionFull
	// WrongType: the value is or would become one of Found.Opaque.
	WrongType
	// TooLarge: a Commit or a Run exceeds its limits.
	TooLarge
	// NotWritable: the namespace is read-only.
	NotWritable
	// NeedsLock: a Run exceeds the limits of a round, and can run by itself while its partition is locked. No record has this verdict.
	NeedsLock
	// NamespaceFull is PartitionFull for the size limit of a namespace.
	NamespaceFull
	// ValueDiffers and OutOfBounds are ConditionFailed for IfEquals and IfWithin. RangeChanged is that for Change.Ranges.
	ValueDiffers
	OutOfBounds
	RangeChanged
)

// Change is what a client wants done to a key.
type Change struct {
	Key  []byte
	Verb Verb
	When When
	// Version is for IfVersion and IfUnchanged, ExpiresAt for the latter. For Restore and Resolve, Version is the one that the
	// value gets, and for Restore ExpiresAt, too. For Settle, it is the greatest one that a replica is known to have, and for Copy
	// the greatest one of the parts.
	Version   record.Version
	ExpiresAt int64
	// Equals is for IfEquals, and Bounds for IfWithin.
	Equals []byte
	Bounds Bounds
	// Ranges are further conditions of a Commit or a Lock. Its Program evaluates them.
	Ranges []ScannedRange
	// Value is for Put and Append, By for Add.
	Value  []byte
	By     int64
	Expiry Expiry
	// KeepExpiry makes Put leave the expiry of a present value as it is.
	KeepExpiry bool
	// Reclaims lets a program write a value despite Found.NoRoom, as a part of freeing space.
	Reclaims bool
	// MaxValue is how long a value may become.
	MaxValue int
	// Parts are for Commit and Copy, each with another key. Program is for Run. With ReadOnly it never writes, and may run any number of times.
	// A Lock is ReadOnly if its transaction writes no key.
	Parts    []Change
	Program  Program
	ReadOnly bool

	// Transaction identifies the request, also if it has no other keys.
	record.Transaction
	// Sent is set if a replica may have accepted the change, or may still do so.
	Sent bool

	Step Step
	// Age, Primary and Secondaries are as in record.Lock.
	Age         hlc.Timestamp
	Primary     []byte
	Secondaries [][]byte
}

// Expiry says when a value expires, in milliseconds: After it is written, or At a time since 1970. The zero value means never.
type Expiry struct{ After, At int64 }

// From returns when a value expires that is written at a time, or 0 for never.
func (e Expiry) From(written int64) int64 {
	switch {
	case e.At != 0:
		return max(e.At, written+1)
	case e.After != 0:
		return written + e.After
	}
	return 0
}

// Floor returns the time that the version of a change has to be above.
func (c *Change) Floor() hlc.Timestamp {
	switch {
	case c.Verb == Restore, c.Verb == Copy, c.Step == Resolve:
		return c.Version.Time
	case c.Step != NoStep:
		return c.Since // or the key would not refuse the transaction once it has dropped the refusal
	case c.Verb == Settle && !mutant.On("settled-below-an-orphan"):
		return c.Version.Time // or that replica would keep its record (rule 17)
	}
	return 0
}

// Outcome is the result of a change.
type Outcome struct {
	Verdict Verdict
	// Version is that of the write.
	Version record.Version
	// Number is the result of Add, or the length of the value after Append. If a Commit is refused, it is the index of the part.
	Number int64
	// Reply is that of a Program, or the numbers of a Commit: see Numbers. If the outcome is Repeated, it may have been dropped.
	Reply []byte
	// Present is the record against which the change was evaluated. Its kind is not record.Value if the key had no value.
	Present record.Record
	// Repeated is set if an earlier attempt had this outcome. Present is then later than that.
	Repeated bool
	// Lock is the one by which the change is blocked, at LockedKey.
	Lock      *record.Lock
	LockedKey []byte
	// Secondaries are the other keys of the transaction, if this is its primary key and has its lock or commit record. If a shard
	// has declined a program, they have the key of another shard that the program needs.
	Secondaries [][]byte
}

// State is a key between two changes of one round.
type State struct {
	// rec has neither the lock, the commit records nor the replies.
	rec     record.Record
	live    bool
	lock    *record.Lock
	commits []record.CommitRecord
	replies record.Replies

	found *Found
	// at is the time of the round, in milliseconds since 1970.
	at int64
	// changed is set if the key has to be written. writes are for the log of changes, if there is one.
	changed bool
	writes  []changelog.Write
	// carried is what the note has to repeat, or nil.
	carried *changelog.Note
	// presentBytes is the size of the values in the outcomes of a register's round.
	presentBytes int
}

// remember adds the outcome of a request to the key's ledger.
func (s *State) remember(t record.Transaction, v Verdict, version record.Version, number int64) {
	l := s.rec.Ledger
	l.Requests = l.Requests.Append(record.Request{ID: t.ID, Contents: t.Contents, Verdict: uint8(v), Version: version, Number: number})
}

// restore stores a value of a backup, and reports whether it was later than what the key had.
func (s *State) restore(c *Change, at int64) bool {
	if s.rec.Written().Compare(c.Version) >= 0 {
		return false
	}
	ledger := *s.rec.Ledger
	// Requests from before the backup could have been applied then.
	ledger.Written, ledger.Forgotten = c.Version, max(ledger.Forgotten, c.Version.Time)
	s.rec = record.Record{Kind: record.Value, Payload: c.Value, ExpiresAt: c.ExpiresAt, Ledger: &ledger}
	s.live = s.rec.IsLive(at)
	return true
}

// present returns the value as clients see it.
func (s *State) present() record.Record {
	if !s.live {
		return record.Record{}
	}
	return s.rec
}

// apply changes the key, unless the verdict is a refusal. at is the time of the change.
func (s *State) apply(c *Change, version record.Version, at int64) (_ Verdict, number int64) {
	if s.found.NoRoom == NotWritable && c.Verb != Check {
		return NotWritable, 0
	}
	if refused := s.evaluate(c); refused != 0 {
		return refused, 0
	}
	next, lifespans := record.Record{Kind: record.Value}, s.found.Lifespans
	switch c.Verb {
	case Check:
		return Applied, 0
	case Put:
		next.Payload, next.ExpiresAt = c.Value, s.rec.ExpiresAt
		if !s.live || !c.KeepExpiry {
			next.ExpiresAt = c.Expiry.From(at)
		} else if lifespans != nil {
			next.ExpiresAt = lifespans.KeyExpiry(s.rec.Payload, s.rec.ExpiresAt)
		}
		if lifespans != nil {
			next.Payload, next.ExpiresAt = lifespans.Limit(next.Payload, next.ExpiresAt)
		}
	case Delete:
		next.Kind = record.Tombstone
	case SetExpiry:
		if !s.live {
			return NoValue, 0
		}
		if lifespans != nil {
			if value := lifespans.Retimed(s.rec.Payload); value != nil {
				return s.apply(&Change{Verb: Put, Value: value, Expiry: c.Expiry, Reclaims: true}, version, at)
			}
		}
		s.rec.ExpiresAt = c.Expiry.From(at)
		s.live = s.rec.IsLive(at)
		return Applied, 0
	case Add, Append:
		next.ExpiresAt = s.rec.ExpiresAt
		if !s.live {
			next.ExpiresAt = c.Expiry.From(at)
		}
		var refused Verdict
		if c.Verb == Add {
			old := []byte("0")
			if s.live {
				old = s.rec.Payload
			}
			number, refused = Sum(old, c.By)
			next.Payload = strconv.AppendInt(nil, number, 10)
		} else {
			old := s.present().Payload
			next.Payload = append(old[:len(old):len(old)], c.Value...)
			if number = int64(len(next.Payload)); len(next.Payload) > c.MaxValue {
				refused = TooLong
			}
		}
		if opaque := s.found.Opaque; opaque != nil && (opaque(s.present().Payload) || opaque(next.Payload)) {
			refused = WrongType
		}
		if refused != 0 {
			return refused, 0
		}
	}
	if next.Kind == record.Value && !c.Reclaims && s.lacksRoom(next.Payload) {
		return s.found.NoRoom, 0
	}
	ledger := *s.rec.Ledger
	ledger.Written, next.Ledger = version, &ledger
	s.rec, s.live = next, next.IsLive(at)
	return Applied, number
}

// lacksRoom reports whether Found.NoRoom refuses a new value.
func (s *State) lacksRoom(value []byte) bool {
	if v := s.found.NoRoom; v != PartitionFull && v != NamespaceFull {
		return v != 0
	}
	return !s.live || len(value) > len(s.rec.Payload)
}
