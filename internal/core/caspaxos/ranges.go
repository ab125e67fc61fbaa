package caspaxos

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"hash"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// This file has the ranges that a transaction has scanned: rule 9 of internal/core/txn/DESIGN.md.

// ScannedRange is the condition that the keys in [Start, End) have the same records as when a client scanned them.
type ScannedRange struct {
	Start, End []byte
	// Records is the number of keys with a value, and Digest is their RangeDigest.
	Records int
	Digest  []byte
}

// RangeDigest sums up the records of a range, as kvv1.RangeUnchanged defines it.
type RangeDigest struct {
	hash   hash.Hash
	header []byte
}

// NewRangeDigest returns the digest of an empty range.
func NewRangeDigest() *RangeDigest { return &RangeDigest{hash: sha256.New()} }

// Add adds a record. expiresAtMillis is the time that clients see, or 0.
// REQUIRES: the keys are added in ascending order.
func (d *RangeDigest) Add(key []byte, version record.Version, expiresAtMillis int64) {
	d.header = d.header[:0]
	for _, n := range [...]uint64{uint64(len(key)), uint64(version.Time), version.Incarnation, uint64(expiresAtMillis)} {
		d.header = binary.BigEndian.AppendUint64(d.header, n)
	}
	d.hash.Write(d.header)
	d.hash.Write(key)
}

// Sum returns the digest of the records so far.
func (d *RangeDigest) Sum() []byte { return d.hash.Sum(nil) }

// KeysOf yields in ascending order at least the keys of a range that have a value or a lock, until yield returns false. It reports false
// if the program has to end.
type KeysOf func(r ScannedRange, yield func(key []byte) bool) (ok bool)

// CompareRanges returns Applied if the ranges are unchanged, and otherwise RangeChanged. It reads no more of a range than the client has.
// forClients converts an expiry to the one that clients see.
func (tx *Tx) CompareRanges(ranges []ScannedRange, keysOf KeysOf, forClients func(expiresAt int64) int64) Verdict {
	for _, scanned := range ranges {
		digest, records, continues := NewRangeDigest(), 0, true
		ok := keysOf(scanned, func(key []byte) bool {
			var rec record.Record
			rec, continues = tx.peek(key)
			if rec.Kind == record.Value {
				digest.Add(key, rec.Written(), forClients(rec.ExpiresAt))
				records++
			}
			return continues && records <= scanned.Records
		})
		if !ok || !continues {
			return Declined
		}
		if records > scanned.Records && mutant.On("phantom-ignored") {
			continue
		}
		if !bytes.Equal(digest.Sum(), scanned.Digest) {
			return RangeChanged
		}
	}
	return Applied
}

// peek returns the record of a key in a scanned range. Its kind is record.Value if the key has a value. peek reports false if the
// program has to end, as Apply does.
//
// Only a lock with which another transaction writes the key is in the way. A key that this transaction has locked still has the value
// that the client has scanned.
func (tx *Tx) peek(key []byte) (_ record.Record, ok bool) {
	row := tx.rows(key)
	if row == nil {
		tx.End(Declined)
		return record.Record{}, false
	}
	isForeignWrite := row.blocks() && row.lock.Kind != 0 && row.lock.ID != tx.request
	if isForeignWrite && !mutant.On("range-ignores-locks") {
		tx.ended = Outcome{Verdict: Blocked, Lock: row.lock, LockedKey: key}
		return record.Record{}, false
	}
	tx.used.loadedBytes += len(key) + len(row.rec.Payload)
	if tx.used.exceeds(tx.verb) {
		tx.End(TooLarge)
	}
	return row.present(), tx.ended.Verdict == 0
}

// checkRanges evaluates the ranges of a Commit or a Lock. The verdict is Applied if they are unchanged.
func (tx *Tx) checkRanges(c *Change) Outcome {
	if len(c.Ranges) == 0 {
		return Outcome{Verdict: Applied}
	}
	tx.request = c.ID
	verdict, _ := c.Program(tx)
	if tx.ended.Verdict != 0 {
		return tx.ended
	}
	return Outcome{Verdict: verdict}
}

// lockWithRanges is the step Lock at the key that guards the ranges of a transaction. A changed range is a refusal of that key.
func (s *State) lockWithRanges(c *Change, version record.Version, rows Rows) Outcome {
	hasVoted := s.vote(c.Transaction).Verdict != 0
	if hasVoted && !mutant.On("guard-votes-again") { // the ranges may have changed since the transaction has committed
		return s.idempotent(c, version)
	}
	tx := &Tx{rows: rows, version: version, verb: Commit, readOnly: true}
	switch o := tx.checkRanges(c); o.Verdict {
	case Applied:
		return s.idempotent(c, version)
	case Blocked, Declined:
		return o
	default:
		s.changed = true
		return s.refuse(c, o.Verdict, version)
	}
}
