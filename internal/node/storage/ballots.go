package storage

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// In conditional namespaces a write is stored in two steps. Prepare promises a round that no lower ballot is
// accepted from then on, and Apply then accepts the record that has the ballot as its version. That is
// a promise, too, so the next round of the same proposer needs no Prepare.
//
// Promises are kept in memory, for groups of keys: the greatest ballot that was promised or stored of each
// group. Keys that share a group may refuse each other a ballot, which costs a round, and nothing has to be
// deleted. They survive a restart because every ballot is reserved by the clock before it is promised
// (Config.Clock of package replica). So after a start nothing up to the reservation is accepted.

// Refusal is a write that Apply has not stored, since a greater ballot was promised.
type Refusal struct {
	// Index is that of the write.
	Index  int
	Ballot record.Version
}

// Refused returns the writes that were not stored because of a promise.
func (c *Commit) Refused() []Refusal { return c.refused }

// BallotError is the error of Prepare for a ballot that is not above all that was promised.
type BallotError struct{ Ballot record.Version }

func (e *BallotError) Error() string {
	return fmt.Sprintf("ballot %s is promised already", e.Ballot)
}

// Prepare makes Apply refuse all lower ballots of a key from now on. What is read of the key afterwards
// includes every lower ballot that was accepted. The error is a BallotError.
// REQUIRES: the clock has reserved the ballot's time.
func (s *Store) Prepare(p Place, key []byte, ballot record.Version) error {
	var scratch [128]byte
	k := newStoreKey(appendRecordKey(scratch[:0], p.Namespace, p.Vnode, key))
	st := s.latches.at(k)
	st.mu.Lock()
	defer st.mu.Unlock()
	if highest := st.ballotOf(k); ballot.Compare(highest) <= 0 {
		return &BallotError{highest}
	}
	st.raiseBallot(k, ballot)
	return nil
}

// PrepareCached is Prepare and Get in one, if the record is in the cache and on disk. Otherwise it does nothing, and
// returns neither a record nor an error. It never waits.
func (s *Store) PrepareCached(p Place, key []byte, ballot record.Version) ([]byte, error) {
	var scratch [128]byte
	k := newStoreKey(appendRecordKey(scratch[:0], p.Namespace, p.Vnode, key))
	st := s.latches.at(k)
	if !st.mu.TryLock() {
		return nil, nil
	}
	defer st.mu.Unlock()
	rec := st.mu.records.get(k.bytes)
	if rec == nil || !s.latches.cacheable(k.bytes) || st.unsynced[k.slot()].Load() != nil || s.failure() != nil {
		return nil, nil
	}
	if highest := st.ballotOf(k); ballot.Compare(highest) <= 0 {
		return nil, &BallotError{highest}
	}
	st.raiseBallot(k, ballot)
	s.reads.cached.Add(1)
	return rec.encoded, nil
}

// ballotOf returns the greatest ballot that was promised or stored of a key's group.
// REQUIRES: the latch is held.
func (s *stripe) ballotOf(k storeKey) record.Version {
	// After a start, and after records came in files, any ballot up to this time may have been.
	least := record.Version{Time: s.mu.floor, Incarnation: ^uint64(0)}
	if mutant.On("promises-forgotten") {
		least = record.Version{}
	}
	if s.mu.ballots != nil && s.mu.ballots[k.slot()].Compare(least) > 0 {
		return s.mu.ballots[k.slot()]
	}
	return least
}

// REQUIRES: the latch is held.
func (s *stripe) raiseBallot(k storeKey, ballot record.Version) {
	if s.mu.ballots == nil {
		s.mu.ballots = &[slots]record.Version{}
	}
	if p := &s.mu.ballots[k.slot()]; ballot.Compare(*p) > 0 {
		*p = ballot
	}
}

// accept reports whether a write may be stored, or returns the ballot that is promised. Repairs always may:
// a majority has accepted them. Only records of conditional namespaces have ballots.
// REQUIRES: the latch is held.
func (s *stripe) accept(k storeKey, w *Write) (highest record.Version, ok bool) {
	if w.Decoded.Ledger == nil || w.NoBallot {
		return record.Version{}, true
	}
	if !w.Repair {
		if highest = s.ballotOf(k); !caspaxos.Accepts(w.Decoded, highest) && !mutant.On("accept-below-promise") {
			return highest, false
		}
	}
	s.raiseBallot(k, w.Decoded.Version)
	return record.Version{}, true
}
