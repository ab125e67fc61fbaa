// Package txn has the rules by which anybody finds out what has become of a transaction over several keys, and its limits.
// What a transaction does to a single key is in package caspaxos. The package never sends a message, and reads no clock. DESIGN.md
// explains the protocol.
package txn

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// The limits of a transaction, and of a read of several keys.
const (
	MaxKeys = 100
	// MaxKeyBytes is for all keys together, since the first key keeps a list of them.
	MaxKeyBytes = 16 << 10
	// MaxBytes is for all keys and values together.
	MaxBytes = 4 << 20
)

// Vote is what a key says of a transaction, as caspaxos.VoteOf returns it, or why it says nothing.
type Vote struct {
	caspaxos.Outcome
	Err error
}

// Refuses reports whether the key has refused the transaction for good.
func (v Vote) Refuses() bool {
	switch v.Verdict {
	case 0, caspaxos.Locked, caspaxos.Done, caspaxos.RequestForgotten:
		return false
	}
	return true
}

// State is what has become of a transaction.
type State uint8

// The states. Done and Refused are final.
const (
	// Open: it was not done when the question was asked.
	Open State = iota + 1
	Done
	Refused
	// Forgotten: a key has forgotten it, and the others do not tell.
	Forgotten
)

// Fate is the state of a transaction.
type Fate struct {
	State State
	// Version is that of all its writes, if it is done.
	Version record.Version
	// CarriedOut is set if its first key is known to be carried out.
	CarriedOut bool
}

// Count returns what the votes of all keys mean. The error is that of a missing vote, unless the others suffice.
func Count(votes []Vote) (Fate, error) {
	fate, failure := Fate{State: Done}, error(nil)
	for _, v := range votes {
		switch {
		case v.Err != nil:
			failure = v.Err
		case v.Verdict == caspaxos.Done: // the first key comes first
			return Fate{Done, v.Version, true}, nil
		case v.Refuses():
			return Fate{State: Refused}, nil
		case v.Verdict == 0:
			fate.State = Open
		case v.Verdict == caspaxos.RequestForgotten && fate.State != Open:
			fate.State = Forgotten
		case v.Version.Compare(fate.Version) > 0:
			fate.Version = v.Version
		}
	}
	if fate.State == Done && failure != nil {
		return Fate{}, failure
	}
	return fate, nil
}

// Ask returns the votes of keys, in their order.
type Ask func(keys ...[]byte) []Vote

// Look finds out, by reads alone, what has become of the transaction that has locked a key (rule 7). The state is Forgotten only
// if the key is no longer locked by it.
func Look(key []byte, lock *record.Lock, read Ask) (Fate, error) {
	// A read may take a key without a record for one that has forgotten, although it can still be locked. So nobody may remove
	// locks because of that.
	return find(key, lock, read, read, Open)
}

// GiveUp is Look, but it asks by rounds that refuse the transaction at keys that have not voted (rule 4). So the state is never
// Open.
func GiveUp(key []byte, lock *record.Lock, giveUp, read Ask) (Fate, error) {
	return find(key, lock, giveUp, read, Refused)
}

// find asks the first key, and then the others. notDone is the state of a transaction that a key has forgotten before it was done.
func find(key []byte, lock *record.Lock, ask, read Ask, notDone State) (Fate, error) {
	votes := []Vote{{Outcome: caspaxos.Outcome{Verdict: caspaxos.Locked, Version: lock.Version}}}
	others, first := lock.Others, key
	if lock.First != nil {
		first = lock.First
		votes = append(votes, ask(first)...)
		others = slices.DeleteFunc(slices.Clone(votes[1].Others), func(k []byte) bool { return bytes.Equal(k, key) })
	}
	firstLocked := votes[len(votes)-1].Verdict == caspaxos.Locked
	if firstLocked && len(others) > 0 {
		votes = append(votes, ask(others...)...)
	}
	fate, err := Count(votes)
	switch {
	case err != nil || fate.State != Forgotten:
		return fate, err
	case mutant.On("forgotten-taken-for-refused"):
		return Fate{State: notDone}, nil
	}
	// Had it been done, the first key would have been carried out before any other, and would know it while any is locked.
	witnesses := [][]byte{key}
	if firstLocked && lock.First != nil && !mutant.On("first-key-not-read-again") {
		witnesses = [][]byte{first, key}
	}
	for _, witness := range witnesses {
		v := read(witness)[0]
		switch {
		case v.Verdict == caspaxos.Locked:
			return Fate{State: notDone}, nil
		case v.Err != nil, v.Verdict == caspaxos.Done, v.Refuses():
			return Count([]Vote{v})
		}
	}
	return Fate{State: Forgotten}, nil
}
