package partition

import (
	"bytes"
	"cmp"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// MaxReplyBytes bounds the reply of a program that writes, since the ledger keeps it.
const MaxReplyBytes = 1 << 20

// Round is a Paxos round of a partition between the promises and the accept. It is used once.
type Round struct {
	Rule    Rule
	HeadKey []byte
	// Found has the head, with its payload.
	Found caspaxos.Found
	// Flushed is the ballot of a decided head whose rows a majority has stored, or 0.
	Flushed hlc.Timestamp
	// FlushesAlong is set if Found is decided, and its rows are flushed with the accept of the new head. That can then leave them out.
	FlushesAlong bool
	// LeftOut returns some stored rows of the replicas that hold Found, if that is not decided (rule 17).
	LeftOut func(keys [][]byte) (Rows, error)
	// Rewrite asks for a new head even if nothing changes.
	Rewrite bool
	// Stored returns the greatest stored row of a majority, by rules 3 and 4. Its kind is 0 if there is none. It may then have been
	// removed, up to the greatest promise of garbage collection.
	Stored Source
	// Speculate is Stored, but its rows may be stale. Confirm returns an error if one of them was (rule 15).
	Speculate Source
	Confirm   func() error
	// Headers reads many rows at once, and returns Stored for them, but without their values.
	Headers func(keys [][]byte) Source
	// Check returns an error if the ballot is too low for a row.
	Check func(record.Record) error
	// Index is kept from round to round, and must be reset after one that is not decided.
	Index *LedgerIndex
	// Cache has rows that need not be read. It must be empty unless Found is the head that the last call of Keep was for.
	Cache *Cache
	// Commit, unless it is nil, ends the large program that holds the lock.
	Commit *Commit
	// Retake, unless it is zero, is the version of a lock that the round releases at its first version, and takes again at its ballot.
	Retake record.Version
	// LacksValues is set if Stored and Speculate may leave values out, because all changes replace whole rows.
	LacksValues bool
	// Cleared is set by Propose if a change has cleared some ranges.
	Cleared bool

	ballot  record.Version
	carried Rows
	// tombstones are those that the head carries. Stored rows may lack them.
	tombstones RangeTombstones
	head       *caspaxos.State
	rows       map[string]*roundRow
	// touched are the rows of the current change, and sizeBytes is about the size of the new head and the replies.
	touched   []*roundRow
	sizeBytes int
	// redone is set if the round is a step of a large program.
	redone bool
	// locked is set while a large program has the partition, and holder while a transaction has.
	locked bool
	holder *Holder
	// foreign is the key of another shard that the current change has asked for, or nil.
	foreign []byte
	err     error
}

// Source reads stored rows.
type Source func(key []byte) (_ record.Record, promise hlc.Timestamp, _ error)

// roundRow is a row that a round has read.
type roundRow struct {
	*caspaxos.State
	// carried has the key, and the rest if the head that was found carries the row.
	carried   Row
	found     caspaxos.Found
	sizeBytes int
	// cached and created say that no replica was asked for it. written is its new record, or nil.
	cached, created bool
	written         []byte
}

// Proposal is the result of a round.
type Proposal struct {
	// Head and Outcomes are as in caspaxos.Found.Propose.
	Head     record.Record
	Outcomes []caspaxos.Outcome
	// Rows are those of the head that was found, with the new ones over them.
	Rows Rows
	// Reclaims is set if the round writes no new value.
	Reclaims bool
	// Locker is the index of the change for which the round locks the partition, or -1.
	Locker int
}

// Propose is caspaxos.Found.Propose for the rows of a partition. Errors are those of the round's functions, or record.ErrCorrupt.
func (r *Round) Propose(versions []record.Version, changes []caspaxos.Change) (p Proposal, err error) {
	if r.carried, err = DecodeRows(r.Found.Record.Payload); err != nil {
		return p, err
	}
	if err := r.carryLeftOut(); err != nil {
		return p, err
	}
	if r.ballot, r.rows = versions[len(versions)-1], make(map[string]*roundRow, len(changes)); !r.FlushesAlong {
		r.sizeBytes = r.carried.BytesAfter(r.Flushed)
	}
	if !mutant.On("carried-tombstones-ignored") {
		r.tombstones = r.carried.RangeTombstones()
	}
	r.Index.continueAt(r.Found.Forgotten)
	r.Found.Earlier = r.earlier
	r.head = r.Found.State(r.ballot.Time.Millis())
	r.loadUndecided()
	lock, locked := r.carried.Lock()
	r.locked, r.holder = locked, r.carried.Holder()
	if r.redone = locked; locked && !r.head.Postpones(0, r.sizeBytes) {
		r.advance(lock, versions[0])
	}
	p.Outcomes, p.Locker = make([]caspaxos.Outcome, len(changes)), -1
	executed := 0
	for i := 0; i < len(changes) && r.err == nil; i++ {
		waits := r.locked || r.holder != nil && !r.holder.Admits(&changes[i])
		if waits || p.Locker >= 0 || r.Cleared || r.head.Postpones(executed, r.sizeBytes) {
			p.Outcomes[i].Verdict = caspaxos.Postponed
			continue
		}
		executed++
		if p.Outcomes[i] = r.execute(&changes[i], versions[i]); p.Outcomes[i].Verdict == caspaxos.NeedsLock {
			r.lock(&changes[i], versions[i])
			p.Outcomes[i].Verdict, p.Locker = caspaxos.Postponed, i
		}
	}
	if p.Rows, err = r.carried, cmp.Or(r.Confirm(), r.err); err != nil { // an unconfirmed row may even be later than the ballot
		return p, err
	}
	written, values := r.written()
	if len(written) == 0 && !r.head.Changed() && r.Found.Decided && !r.Rewrite {
		return p, nil
	}
	p.Head, p.Reclaims = r.head.Record(r.ballot, math.MaxInt), !values || locked || r.Found.NoRoom == caspaxos.DiskFull
	if page, ok := r.spill(&p.Head); ok {
		written = append(written, page)
	}
	slices.SortFunc(written, func(a, b Row) int { return bytes.Compare(a.Key, b.Key) })
	p.Rows = merge(r.carried, written, always)
	if assert.On {
		for i, row := range p.Rows {
			assert.That(row.Time() <= r.ballot.Time, "no row is later than its head", row.Time(), r.ballot)
			assert.That(i == 0 || bytes.Compare(p.Rows[i-1].Key, row.Key) < 0, "a head has each key once, in order", string(row.Key))
			assert.That(r.Found.Decided || row.Time() != r.Found.Record.Version.Time || isLedgerPage(row.Key), "a row that is older than its head is decided", string(row.Key))
		}
	}
	// An open head has scans wait for a flush, so only such a one may leave rows out.
	payload, leftOut := r.encode(p.Rows, r.FlushesAlong && len(written) > 0)
	p.Head = p.Head.WithRows(payload).WithLeftOut(leftOut)
	return p, nil
}

// carryLeftOut takes the rows back that an undecided head has left out. Only the replicas that have accepted it may have stored them.
func (r *Round) carryLeftOut() error {
	if r.Found.Decided || mutant.On("left-out-rows-lost") {
		return nil
	}
	keys := r.Found.Record.LeftOut()
	if len(keys) == 0 {
		return nil
	}
	rows, err := r.LeftOut(keys)
	for i := 0; i < len(rows) && err == nil; i++ {
		var rec record.Record
		rec, err = rows[i].Decode()
		rows[i].Record = record.Encode(rec) // with the ballot that wrote it
	}
	r.carried = merge(rows, r.carried, always)
	return err
}

func (r *Round) execute(c *caspaxos.Change, version record.Version) caspaxos.Outcome {
	var o caspaxos.Outcome
	switch {
	case IsStep(c):
		o = r.step(c, version)
	case IsClearingCopy(c):
		o = r.copyClearing(c, version)
	default:
		o = r.head.Execute(c, version, r.state, MaxReplyBytes)
	}
	if !r.Cleared {
		r.noteClearing(c, version)
	}
	if o.Verdict == caspaxos.Declined && r.foreign != nil {
		o.Secondaries = [][]byte{r.foreign}
	}
	r.foreign = nil
	for _, row := range r.touched {
		if row.Changed() {
			size := len(row.carried.Key) + record.MaxHeaderLen + row.SizeBytes()
			r.sizeBytes, row.sizeBytes = r.sizeBytes+size-row.sizeBytes, size
		} else if row.created && !mutant.On("unwritten-page-absent") { // the program was given up, and a transaction may have locked the page
			delete(r.rows, string(row.carried.Key))
		}
	}
	r.touched, r.sizeBytes = r.touched[:0], r.sizeBytes+len(o.Reply)
	return o
}

// state is the caspaxos.Rows of the partition.
func (r *Round) state(key []byte) *caspaxos.State { return r.stateFrom(r.Speculate, key) }

func (r *Round) stateFrom(from Source, key []byte) *caspaxos.State {
	row := r.rows[string(key)]
	if row == nil {
		if bytes.Equal(key, r.HeadKey) {
			return r.head
		}
		if p, shared := r.Rule.Of(key); !shared || !bytes.Equal(p, ofReserved(r.HeadKey)) {
			if r.Rule.Shards() > 0 {
				r.foreign = bytes.Clone(key)
			}
			return nil
		}
		if row = r.load(from, bytes.Clone(key)); r.err != nil {
			return nil
		}
		r.rows[string(key)], r.err = row, r.Check(row.found.Record)
	}
	r.touched = append(r.touched, row)
	return row.State
}

// read returns the record of a row as it was found (rule 2).
func (r *Round) read(key []byte, from Source) (rec record.Record, forgotten hlc.Timestamp, carried Row) {
	carried, ok := r.carried.Find(key)
	switch encoded, cached := r.Cache.rows[string(key)]; {
	case r.err != nil:
	case ok:
		rec, r.err = carried.Decode()
	case cached && encoded == nil:
		forgotten = r.Cache.promise
	case cached:
		rec, r.err = Row{Key: key, Record: encoded}.Decode()
	default:
		rec, forgotten, r.err = from(key)
		if rec.Version.Time < r.tombstones.At(key) {
			rec = record.Record{}
		}
	}
	return rec, forgotten, carried
}

func (r *Round) load(from Source, key []byte) *roundRow {
	row := &roundRow{cached: r.Cache.Has(key), found: caspaxos.Found{Logged: r.Found.Logged, LogsAverted: r.Found.LogsAverted, Resolved: r.Found.Resolved, NoRoom: r.Found.NoRoom, Opaque: IsCompound, Lifespans: Lifespans{}, Page: IsPage(key)}}
	f := &row.found
	if f.Record, f.Forgotten, row.carried = r.read(key, from); f.Record.Ledger != nil {
		f.Forgotten = f.Record.Ledger.Forgotten
	}
	f.Decided, f.Note, row.carried.Key = !r.undecided(row.carried), row.carried.Note, key
	f.Overtaken = r.Found.Base != 0 && f.Record.Version.Time > r.Found.Base
	row.State = f.State(r.ballot.Time.Millis())
	return row
}

// undecided reports whether a carried row may not have taken effect yet, and so has to be written again (rule 8).
func (r *Round) undecided(row Row) bool {
	return !r.Found.Decided && row.Record != nil && row.Time() == r.Found.Record.Version.Time && !isLedgerPage(row.Key) && !mutant.On("undecided-rows-not-rewritten")
}

// loadUndecided loads the rows that have to be written again. Their notes count as if they had no deltas.
func (r *Round) loadUndecided() {
	for _, row := range r.carried {
		if !r.undecided(row) {
			continue
		}
		if s := r.state(row.Key); s != nil {
			r.sizeBytes += s.CarriedBytes()
		}
	}
}

// written returns the rows that get the ballot of this round, and whether one of them is a new value.
func (r *Round) written() (rows Rows, values bool) {
	for _, row := range r.rows {
		if !row.Changed() && row.found.Decided {
			continue
		}
		rec := row.Record(r.ballot, 0)
		next := Row{Key: row.carried.Key, Record: record.Encode(rec)}
		if row.written = next.Record; r.Found.Logged {
			note := row.Note(rec)
			if IsPage(next.Key) || IsCompound(rec.Payload) {
				note.Compress(rec.Payload)
			}
			next.Note = note.Encode()
		}
		rows, values = append(rows, next), values || row.Changed() && row.SizeBytes() > 0 && !IsHolderKey(next.Key)
	}
	return rows, values
}

// encode returns the payload of the new head: the rows that a majority may not have stored (rule 5), and a lock that is held. With along,
// it has only the keys of older rows instead (rule 17).
func (r *Round) encode(rows Rows, along bool) (payload []byte, leftOut [][]byte) {
	after := r.Flushed
	if along {
		after = r.Found.Record.Version.Time
	}
	payload = make([]byte, 0, rows.BytesAfter(after))
	for _, row := range rows {
		if row.Time() != r.ballot.Time {
			row.Note = nil
		}
		switch {
		case row.Time() == r.ballot.Time || IsAnyLock(row.Key) && row.IsHeld():
			payload = row.Append(payload)
		case row.Time() <= r.Flushed || mutant.On("rows-not-carried"):
		case along:
			leftOut = append(leftOut, row.Key)
		default:
			payload = row.Append(payload)
		}
	}
	return payload, leftOut
}
