// Package txn implements the commit rule of parallel commits (CockroachDB), an optimisation of two-phase commit: a transaction is
// committed once it has a lock (a write intent) on each of its keys. As in Percolator, the locks point to a primary key, from which any
// node can find the transaction's status. Conflicts are settled by wound-wait. The steps at a single key are in package caspaxos. This
// package sends no message and reads no clock. DESIGN.md explains the protocol and numbers its rules.
package txn

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The limits of a transaction, and of a read of several keys.
const (
	MaxKeys = 100
	// MaxKeyBytes is for all keys together, since the primary key keeps a list of them.
	MaxKeyBytes = 16 << 10
	// MaxBytes is for all keys and values together.
	MaxBytes = 4 << 20
	// MaxScannedRecords is for all ranges together, since one round reads them again.
	MaxScannedRecords = 1000
)

// Vote is what a key says of a transaction, as caspaxos.VoteOf returns it, or why it says nothing.
type Vote struct {
	caspaxos.Outcome
	Err error
}

// Refuses reports whether the key has refused the transaction for good.
func (v Vote) Refuses() bool {
	switch v.Verdict {
	case 0, caspaxos.Locked, caspaxos.Applied, caspaxos.RequestForgotten:
		return false
	}
	return true
}

// State says whether a transaction has committed.
type State uint8

// The states. Committed and Aborted are final.
const (
	// Pending: it had not committed when its keys were asked.
	Pending State = iota + 1
	Committed
	Aborted
	// Forgotten: a key has forgotten it, and the other votes do not decide it.
	Forgotten
)

// Status is what is known about a transaction.
type Status struct {
	State State
	// Version is that of all its writes, if it has committed.
	Version record.Version
	// PrimaryResolved is set if the lock of its primary key is known to be resolved.
	PrimaryResolved bool
}

// Count returns what the votes of all keys mean. The error is that of a missing vote, unless the others suffice.
func Count(votes []Vote) (Status, error) {
	if assert.On {
		i := slices.IndexFunc(votes, func(v Vote) bool { return v.Err == nil && v.Verdict == caspaxos.Applied })
		assert.That(i < 0 || !slices.ContainsFunc(votes, func(v Vote) bool {
			return v.Err == nil && (v.Refuses() || v.Verdict == caspaxos.Applied && v.Version != votes[i].Version)
		}), "a transaction has one outcome and one version", votes)
	}
	status, failure := Status{State: Committed}, error(nil)
	for _, v := range votes {
		switch {
		case v.Err != nil:
			failure = v.Err
		case v.Verdict == caspaxos.Applied: // the primary key is resolved before any other
			return Status{Committed, v.Version, true}, nil
		case v.Refuses():
			return Status{State: Aborted}, nil
		case v.Verdict == 0:
			status.State = Pending
		case v.Verdict == caspaxos.RequestForgotten && status.State != Pending:
			status.State = Forgotten
		case v.Version.Compare(status.Version) > 0:
			status.Version = v.Version
		}
	}
	if status.State == Committed && failure != nil {
		return Status{}, failure
	}
	return status, nil
}

// Ask returns the votes of keys, in their order.
type Ask func(keys ...[]byte) []Vote

// CheckStatus finds the status of the transaction that has locked a key, by reads alone (rule 7). The state is Forgotten only if the
// transaction no longer locks the key.
func CheckStatus(key []byte, lock *record.Lock, read Ask) (Status, error) {
	// A read may take a key without a record for one that has forgotten, although it can still be locked. So nobody may remove
	// locks because of that.
	return queryStatus(key, lock, read, read, Pending)
}

// Abort is like CheckStatus, but asks by Paxos rounds that refuse the transaction at keys that have not voted (rule 4). So the state is
// never Pending. It is Committed if all keys were locked first.
func Abort(key []byte, lock *record.Lock, abort, read Ask) (Status, error) {
	return queryStatus(key, lock, abort, read, Aborted)
}

// queryStatus asks the primary key, then the others. ifForgotten is the state of a transaction that a key forgot before it committed.
func queryStatus(key []byte, lock *record.Lock, ask, read Ask, ifForgotten State) (Status, error) {
	votes := []Vote{{Outcome: caspaxos.Outcome{Verdict: caspaxos.Locked, Version: lock.Version}}}
	secondaries, primary := lock.Secondaries, key
	if lock.Primary != nil {
		primary = lock.Primary
		votes = append(votes, ask(primary)...)
		secondaries = slices.DeleteFunc(slices.Clone(votes[1].Secondaries), func(k []byte) bool { return bytes.Equal(k, key) })
	}
	primaryLocked := votes[len(votes)-1].Verdict == caspaxos.Locked
	if primaryLocked && len(secondaries) > 0 {
		votes = append(votes, ask(secondaries...)...)
	}
	status, err := Count(votes)
	switch {
	case err != nil || status.State != Forgotten:
		return status, err
	case mutant.On("forgotten-taken-for-refused"):
		return Status{State: ifForgotten}, nil
	}
	// Had it committed, the primary key would have been resolved first, and would keep the commit record while any key is locked.
	witnesses := [][]byte{key}
	if primaryLocked && lock.Primary != nil && !mutant.On("first-key-not-read-again") {
		witnesses = [][]byte{primary, key}
	}
	for _, witness := range witnesses {
		v := read(witness)[0]
		switch {
		case v.Verdict == caspaxos.Locked:
			return Status{State: ifForgotten}, nil
		case v.Err != nil, v.Verdict == caspaxos.Applied, v.Refuses():
			return Count([]Vote{v})
		}
	}
	return Status{State: Forgotten}, nil
}
