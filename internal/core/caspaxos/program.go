package caspaxos

import (
	"cmp"
	"encoding/binary"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Program reads and writes rows within a round. Its writes count only if it returns Applied. It runs again if the round is refused, so it
// must have no other effects.
type Program func(*Tx) (_ Verdict, reply []byte)

// Tx applies changes to copies of rows, so that all of them take effect or none.
type Tx struct {
	rows     Rows
	version  record.Version
	verb     Verb
	readOnly bool
	used     usage
	// copies has the rows that were written, by their originals.
	copies map[*State]*State
	// ended, unless its verdict is 0, is the outcome whatever the program returns.
	ended Outcome
	// longReply is set if the program was declined for its reply.
	longReply bool
	// mayLock is set if the program may run again as a large one.
	mayLock bool
	// request is the identifier of the transaction whose ranges are checked.
	request uint64
}

// End ends the program with a verdict, unless it has ended before.
func (tx *Tx) End(v Verdict) { tx.ended.Verdict = cmp.Or(tx.ended.Verdict, v) }

// Apply applies a change to one key. Check reads it. Apply reports false if the program has to end, because the key is locked, belongs
// to another register, finds no room, or exceeds a limit.
func (tx *Tx) Apply(c *Change) (o Outcome, ok bool) {
	if tx.ended.Verdict != 0 {
		return o, false
	}
	original := tx.rows(c.Key)
	switch {
	case original == nil || tx.readOnly && c.Verb != Check:
		tx.ended.Verdict = Declined
		return o, false
	case original.blocks():
		tx.ended = Outcome{Verdict: Blocked, Lock: original.lock, LockedKey: c.Key}
		return o, false
	}
	row := tx.copies[original]
	switch {
	case row != nil:
	case c.Verb == Check:
		row = original
	case tx.copies == nil:
		tx.copies = map[*State]*State{}
		fallthrough
	default:
		row = new(*original)
		tx.copies[original] = row
	}
	o.Present, o.Version = row.present(), row.rec.Written()
	if o.Verdict, o.Number = row.apply(c, tx.version, row.at); row.found.NoRoom != 0 && o.Verdict == row.found.NoRoom {
		tx.ended.Verdict = o.Verdict
	} else if tx.used.add(c, original, row); tx.used.exceeds(tx.verb) || tx.used.bloats() && tx.mayLock && o.Verdict == Applied {
		tx.ended.Verdict = TooLarge
	}
	return o, tx.ended.Verdict == 0
}

// run applies a Commit or a Run, and reports whether that has written a row.
func (tx *Tx) run(c *Change, replyBytes int) (o Outcome, wrote bool) {
	if c.Verb == Run {
		o.Verdict, o.Reply = c.Program(tx)
	} else if o = tx.checkRanges(c); o.Verdict == Applied {
		o = tx.applyAll(c.Parts)
	}
	switch {
	case tx.ended.Verdict != 0:
		tx.ended.Number = o.Number
		return tx.ended, false
	case o.Verdict != Applied:
		return o, false
	case len(o.Reply) > replyBytes && len(tx.copies) > 0:
		tx.longReply = true
		return Outcome{Verdict: Declined}, false
	}
	for original, row := range tx.copies {
		before := changelog.WriteOf(original.rec)
		original.rec, original.live = row.rec, row.live
		original.wrote(before, tx.version.Time, 0)
	}
	o.Version = tx.version
	return o, len(tx.copies) > 0 || c.Verb == Commit
}

func (tx *Tx) applyAll(parts []Change) (all Outcome) {
	for i := range parts {
		o, _ := tx.Apply(&parts[i])
		if o.Verdict != Applied {
			return Outcome{Verdict: o.Verdict, Number: int64(i), Present: o.Present}
		}
		if parts[i].hasNumber() {
			all.Reply = binary.AppendVarint(all.Reply, o.Number)
		}
	}
	all.Verdict = Applied
	return all
}

func (c *Change) hasNumber() bool { return c.Verb == Add || c.Verb == Append }

// Numbers returns the number of each part of a Commit that was applied.
func (o *Outcome) Numbers(parts []Change) []int64 {
	numbers, rest := make([]int64, len(parts)), o.Reply
	for i := range parts {
		if parts[i].hasNumber() {
			number, n := binary.Varint(rest)
			numbers[i], rest = number, rest[max(n, 0):]
		}
	}
	return numbers
}
