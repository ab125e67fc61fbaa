package partition

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/varint"
)

// This file has what a partition does as a participant of a transaction across partitions: its lock, and the four steps. The numbers of
// rules are those of internal/core/twophase/DESIGN.md.

// Holder is a transaction that has locked a partition. It is the value of the row under HolderKey.
type Holder struct {
	ID uint64
	// Coordinator is the node that runs the transaction.
	Coordinator uint64
	// Primary is the head of the transaction's primary. It is empty at the primary itself.
	Primary []byte
	// Version is that of the step which has taken the lock.
	Version record.Version
	// Secondaries are their encoded parts. They are empty until the transaction has committed, and at a secondary.
	Secondaries []byte
}

// HasCommitted reports whether the partition is the primary of a committed transaction.
func (h *Holder) HasCommitted() bool { return len(h.Secondaries) > 0 }

func (h *Holder) encode() []byte {
	b := appendNumbers(nil, h.ID, h.Coordinator)
	b = varint.AppendBytes(b, h.Primary)
	b = appendVersion(b, h.Version)
	return append(b, h.Secondaries...)
}

// HolderOf decodes the record of a row under HolderKey, which it aliases. It returns nil if the partition is not locked.
func HolderOf(rec record.Record) *Holder {
	if rec.Kind != record.Value {
		return nil
	}
	in := &varint.Reader{Rest: rec.Payload}
	h := &Holder{ID: in.Number(), Coordinator: in.Number(), Primary: in.Bytes(), Version: readVersion(in)}
	h.Secondaries = in.Rest
	return h
}

// Holder returns the transaction that has locked the partition of a head with these rows, or nil.
func (rows Rows) Holder() *Holder {
	for _, row := range rows.Locks() {
		if IsHolderKey(row.Key) {
			rec, _ := row.Decode() // the head has a checksum
			return HolderOf(rec)
		}
	}
	return nil
}

// LockStep returns the step that locks a partition. Its verdict is Locked, its version is that of the lock, its number is the
// caspaxos.Found.NoRoom of the partition, and its reply is for Recalled. keys are read for Round.Known. requests are those whose home the
// partition is. sentAt is the coordinator's time: if the transaction has had the lock since before then, the feed sees the lock again.
func LockStep(head []byte, by Holder, sentAt record.Version, keys [][]byte, requests []caspaxos.Change) caspaxos.Change {
	return caspaxos.Change{
		Key: head, Step: caspaxos.Lock, Transaction: record.Transaction{ID: by.ID}, By: int64(by.Coordinator), Primary: by.Primary,
		Version: sentAt, Secondaries: keys, Parts: requests,
	}
}

// CommitStep returns the step that applies the first of some parts. The others are those of the secondaries, if the first is that of the
// primary. latest is a version that no effect exceeds. The verdict is Applied, NotWritable, or Aborted if the partition lacks that lock: it
// was lost, or the step is a repetition.
func CommitStep(id uint64, latest record.Version, parts ...Part) caspaxos.Change {
	return caspaxos.Change{Key: parts[0].Head, Step: caspaxos.Resolve, Transaction: record.Transaction{ID: id}, Version: latest, Value: EncodeParts(parts)}
}

// AbortStep returns the step that removes the lock of a transaction. Its verdict is Aborted, also if there was no such lock. But if the
// partition is a primary that has committed, the lock stays, the verdict is Applied, and the reply is Holder.Secondaries.
func AbortStep(head []byte, id uint64) caspaxos.Change {
	return caspaxos.Change{Key: head, Step: caspaxos.Abort, Transaction: record.Transaction{ID: id}}
}

// FinishStep returns the step that unlocks a primary which has committed.
// REQUIRES: all secondaries have their parts.
func FinishStep(head []byte, id uint64) caspaxos.Change {
	return caspaxos.Change{Key: head, Step: caspaxos.Unlock, Transaction: record.Transaction{ID: id}}
}

// IsStep reports whether a change of a namespace with heads is one of these steps.
func IsStep(c *caspaxos.Change) bool {
	return c.Step != caspaxos.NoStep && bytes.HasPrefix(c.Key, []byte(headPrefix))
}

// Admits reports whether a change can run while the transaction holds the lock (rule 1).
func (h *Holder) Admits(c *caspaxos.Change) bool {
	if !IsStep(c) {
		return mutant.On("shard-lock-ignored")
	}
	return c.Step != caspaxos.Lock || c.ID == h.ID
}

// KeysOfStep returns the rows that a step uses.
func KeysOfStep(c *caspaxos.Change) [][]byte {
	keys := append([][]byte{HolderKey(c.Key)}, c.Secondaries...)
	if c.Step != caspaxos.Resolve {
		return keys
	}
	for _, e := range DecodeParts(c.Value)[0].Effects {
		for w := range Writes(e.Writes) {
			keys = append(keys, w.Key)
		}
	}
	return keys
}

// Recalled returns what the ledger knows of each request of a LockStep: its earlier outcome, RequestForgotten, or the verdict 0. It is
// Postponed if the reply had no room for the outcome.
func Recalled(reply []byte) (outcomes []caspaxos.Outcome) {
	for in := (&varint.Reader{Rest: reply}); len(in.Rest) > 0; {
		outcomes = append(outcomes, readOutcome(in))
	}
	return outcomes
}

func (r *Round) step(c *caspaxos.Change, version record.Version) caspaxos.Outcome {
	holds := r.holder != nil && r.holder.ID == c.ID
	switch {
	case c.Step == caspaxos.Lock:
		return r.grant(c, version)
	case !holds:
	case r.holder.HasCommitted() && c.Step == caspaxos.Unlock:
		r.setHolder(nil, version)
		return caspaxos.Outcome{Verdict: caspaxos.Applied}
	case r.holder.HasCommitted() && c.Step == caspaxos.Abort:
		return caspaxos.Outcome{Verdict: caspaxos.Applied, Reply: r.holder.Secondaries}
	case r.holder.HasCommitted():
		return caspaxos.Outcome{Verdict: caspaxos.Applied, Repeated: true}
	case c.Step == caspaxos.Abort:
		r.setHolder(nil, version)
	case c.Step == caspaxos.Resolve:
		return r.commit(DecodeParts(c.Value), version)
	}
	return caspaxos.Outcome{Verdict: caspaxos.Aborted}
}

func (r *Round) setHolder(h *Holder, version record.Version) {
	w := Write{Key: HolderKey(r.HeadKey)}
	if h != nil {
		w.Value = h.encode()
	}
	r.force(w, version)
	r.holder = h
}

// grant takes the lock. If the transaction has it already, a new step writes the row again, so that the feed sees it again (rule 8). A
// repeated step does not: it may arrive after the programs have got their versions, and the logged lock must not be later than these.
func (r *Round) grant(c *caspaxos.Change, version record.Version) caspaxos.Outcome {
	h := r.holder
	if h == nil {
		h = &Holder{ID: c.ID, Coordinator: uint64(c.By), Primary: c.Primary, Version: version}
	}
	if r.holder == nil || !r.hasLoggedLockSince(c.Version) || mutant.On("late-lock-logged") {
		r.setHolder(h, version)
	}
	loadedBytes := 0
	for _, key := range c.Secondaries {
		s := r.state(key)
		if s == nil || loadedBytes > caspaxos.MaxRoundBytes {
			break
		}
		loadedBytes += s.SizeBytes()
	}
	o := caspaxos.Outcome{Verdict: caspaxos.Locked, Version: h.Version, Number: int64(r.Found.NoRoom)}
	for i := range c.Parts {
		earlier, known := r.head.Recall(&c.Parts[i])
		switch {
		case !known:
			earlier = caspaxos.Outcome{}
		case len(o.Reply) > MaxReplyBytes:
			earlier = caspaxos.Outcome{Verdict: caspaxos.Postponed}
		}
		o.Reply = appendOutcome(o.Reply, earlier)
	}
	return o
}

func (r *Round) hasLoggedLockSince(since record.Version) bool {
	row := r.state(HolderKey(r.HeadKey))
	return row != nil && row.Current().Written().Time >= since.Time
}

// commit applies the partition's own part, and keeps those of the secondaries (rules 3 to 5).
func (r *Round) commit(parts []Part, version record.Version) caspaxos.Outcome {
	h, own := *r.holder, parts[0]
	isPrimary := len(h.Primary) == 0
	ignoresVersion := isPrimary && mutant.On("commit-under-lost-lock") || !isPrimary && mutant.On("writes-applied-twice")
	if own.Lock != h.Version && !ignoresVersion {
		return caspaxos.Outcome{Verdict: caspaxos.Aborted}
	}
	changes := slices.ContainsFunc(parts, func(p Part) bool { return slices.ContainsFunc(p.Effects, Effect.Changes) })
	if isPrimary && changes && r.Found.NoRoom == caspaxos.NotWritable {
		r.setHolder(nil, version)
		return caspaxos.Outcome{Verdict: caspaxos.NotWritable}
	}
	for _, e := range own.Effects {
		r.apply(e)
	}
	if len(parts) == 1 || mutant.On("primary-unlocked-early") {
		r.setHolder(nil, version)
	} else {
		h.Secondaries = EncodeParts(parts[1:])
		r.setHolder(&h, version)
	}
	return caspaxos.Outcome{Verdict: caspaxos.Applied}
}

// apply makes the writes of one program, with its version (rules 7 and 8).
func (r *Round) apply(e Effect) {
	if e.Changes() && r.Found.Logged {
		r.force(Write{Key: HolderKey(r.HeadKey), Value: []byte{}}, e.Version)
	}
	for w := range Writes(e.Writes) {
		r.force(w, e.Version)
	}
	if e.Cleared != nil {
		value, _ := r.Clearing(e.Cleared) // after a failure, the round has an error
		r.force(Write{Key: TombstonesKey(r.HeadKey), Value: value}, e.Version)
		r.noteClearing(&caspaxos.Change{}, e.Version)
	}
	switch {
	case e.Log.Segments > 0:
		redo := Lock{Request: e.Request, Verdict: caspaxos.Applied, Reply: e.Outcome.Reply, Log: e.Log}
		r.force(Write{Key: LockKey(r.HeadKey), Value: redo.encode()}, e.Version)
		r.locked = true
	case e.Outcome.Verdict != 0:
		r.head.Remember(e.Request, e.Outcome, e.Version)
	}
}

// Known returns what a transaction learns from the round that has locked the partition for it: the rows of the head that are later than a
// ballot, and those of the keys that the step has read. An absent one of the latter is a tombstone. head is Proposal.Rows.
func (r *Round) Known(head Rows, step *caspaxos.Change, flushed hlc.Timestamp) Rows {
	var declared, unflushed Rows
	sizeBytes := 0
	for _, key := range KeysQuery(0, step.Secondaries...).Keys {
		row := r.rows[string(key)]
		if row == nil || sizeBytes > caspaxos.MaxRoundBytes {
			continue
		}
		rec := row.found.Record
		if rec.Kind == 0 {
			rec.Kind = record.Tombstone
		}
		encoded := row.written
		if encoded == nil {
			encoded = record.Encode(rec)
		}
		declared = append(declared, Row{Key: key, Record: encoded})
		sizeBytes += len(encoded)
	}
	for _, row := range head {
		if row.Time() > flushed && (!IsReserved(row.Key) || IsPage(row.Key) || IsTombstonesKey(row.Key)) {
			unflushed = append(unflushed, Row{Key: row.Key, Record: row.Record})
		}
	}
	return merge(unflushed, declared, always)
}

// logHolder completes the row of the feed for a lock. Its value would repeat the writes of the transaction.
func logHolder(row *changelog.Row, rec record.Record) {
	row.DropValues()
	row.LocksPartition = true
	if h := HolderOf(rec); h != nil && !h.HasCommitted() && !mutant.On("shard-lock-not-logged") {
		row.Lock = rec.Written().Time
	}
}
