package twophase

import (
	"bytes"
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// This file runs programs in turn, as a round does, but on the rows of several partitions. So they have the limits and the verdicts of a round.

// A batch runs no further program once it has batchBytes of writes and replies, or has worked for batchMillis since its last lock.
var batchBytes = metamorphic.Limit("twophase.batchBytes", caspaxos.MaxRoundBytes/2, 64)

const (
	batchMillis = 50
	// maxRenewals is how often a batch logs its locks again before it gives up.
	maxRenewals = 2
)

// provisional is the version of a program's writes while it runs. Its real one has to follow the locks that it takes meanwhile.
var provisional = record.Version{Time: hlc.Max}

// batch is one run of some programs.
type batch struct {
	*Transaction
	// nowMillis is the time by which values have expired.
	nowMillis int64
	states    map[string]*caspaxos.State
	// firstExpiry is the earliest one of the live rows that were read, or 0.
	firstExpiry int64
	sizeBytes   int
	// wroteExpired is set if a row has expired before the version of a program that has found it live, and has written it. The feed would
	// show the expiry.
	wroteExpired bool
	// isClosed is set after a clearing, which has to be the last effect of a part.
	isClosed bool
}

// runBatch runs the programs that have no ending yet, until they have seen no stale row. It returns their endings in case of a commit.
func (t *Transaction) runBatch(programs []*Program, endings []Ending) ([]Ending, error) {
	for renewals := 0; ; t.reader.Again() {
		began, err := t.newVersion()
		b := &batch{Transaction: t, nowMillis: began.Time.Millis(), states: map[string]*caspaxos.State{}}
		for _, l := range t.locks {
			l.part.Effects = nil
		}
		tentative := make([]Ending, len(programs))
		for i := 0; i < len(programs) && err == nil; i++ {
			if endings[i].isOpen() {
				tentative[i], err = b.run(programs[i])
			} else if endings[i].Repeated {
				b.addPresent(programs[i], &endings[i].Outcome)
			}
		}
		t.reader.Confirm()
		// A reader of a partition that was locked later may have been told that a value has expired.
		hasExpired := b.firstExpiry != 0 && b.firstExpiry <= t.lockedAt.Millis()
		switch err = cmp.Or(err, t.reader.Err); {
		case err != nil:
			return nil, err
		case t.reader.Stale || hasExpired || b.wroteExpired:
		case !t.hasOldLocks():
			return tentative, nil
		case renewals == maxRenewals:
			return nil, ErrSlow
		default:
			renewals++
			if err := t.logLocks(); err != nil {
				return nil, err
			}
		}
	}
}

func (b *batch) isFull() bool {
	worked := b.latest.Time.Millis() - max(b.nowMillis, b.lockedAt.Millis())
	return b.isClosed || b.sizeBytes > batchBytes || worked > batchMillis
}

func (b *batch) run(p *Program) (Ending, error) {
	if b.isFull() {
		return Ending{Again: true}, nil
	}
	rows, request := &Rows{batch: b, program: p}, p.Request
	request.Program = func(tx *caspaxos.Tx) (caspaxos.Verdict, []byte) {
		rows.Tx = tx
		return p.Run(rows)
	}
	ledger := (&caspaxos.Found{MayLock: true}).State(b.nowMillis)
	o := ledger.Execute(&request, provisional, rows.state, partition.MaxReplyBytes)
	if o.Verdict == caspaxos.NeedsLock {
		p.IsLarge = true
		return Ending{Again: true}, nil
	}
	if !rows.ending.isOpen() {
		return rows.ending, nil
	}
	version, err := b.newVersion()
	if o.Verdict == caspaxos.Applied {
		o.Version = version
	}
	b.addWrites(rows.used, version)
	note, isNoted := ledger.Recall(&request)
	if rows.cleared != nil && o.Verdict == caspaxos.Applied {
		b.clear(rows.cleared, version)
		note, isNoted = o, true
	}
	if isNoted {
		b.note(p, note, version)
	}
	return Ending{Outcome: o, IsNoted: isNoted}, err
}

// addPresent completes the refusal of a Commit that a ledger has recalled, as a round does.
func (b *batch) addPresent(p *Program, o *caspaxos.Outcome) {
	parts := p.Request.Parts
	if o.Verdict == caspaxos.Applied || o.Number >= int64(len(parts)) {
		return
	}
	s := (&Rows{batch: b, program: p}).state(parts[o.Number].Key)
	if s != nil && s.Current().IsLive(b.nowMillis) {
		o.Present = s.Current()
	}
}

// effectAt returns the effect of the program with a version on a partition.
func (t *Transaction) effectAt(head []byte, version record.Version) *partition.Effect {
	part := &t.byHead[string(head)].part
	if n := len(part.Effects); n == 0 || part.Effects[n-1].Version != version {
		part.Effects = append(part.Effects, partition.Effect{Version: version})
	}
	return &part.Effects[len(part.Effects)-1]
}

// addWrites adds what a program has written to the parts.
func (b *batch) addWrites(used []usedRow, version record.Version) {
	for _, row := range used {
		rec := row.Current()
		if rec.Written() != provisional {
			continue
		}
		row.Restamp(version)
		if expiry := row.FoundExpiry(); expiry > b.nowMillis && expiry <= version.Time.Millis() {
			b.wroteExpired = true
		}
		w := partition.Write{Key: row.key, ExpiresAt: rec.ExpiresAt}
		if rec.Kind == record.Value {
			w.Value = append([]byte{}, rec.Payload...)
		}
		e := b.effectAt(row.head, version)
		e.Writes = w.Append(e.Writes)
		b.sizeBytes += len(w.Key) + len(w.Value)
	}
}

func (b *batch) clear(ranges []partition.KeyRange, version record.Version) {
	for _, head := range b.cfg.Rule.Heads() {
		b.effectAt(head, version).Cleared = ranges
	}
	b.isClosed = true
}

func (b *batch) note(p *Program, o caspaxos.Outcome, version record.Version) {
	b.noteAtHome(p, o, version)
	b.sizeBytes += len(o.Reply)
}

// noteAtHome has the home of a program note its outcome (rule 7).
func (t *Transaction) noteAtHome(p *Program, o caspaxos.Outcome, version record.Version) {
	if mutant.On("batch-not-noted") {
		return
	}
	e := t.effectAt(p.Heads[0], version)
	e.Request = p.Request.Transaction
	e.Outcome = caspaxos.Outcome{Verdict: o.Verdict, Number: o.Number, Reply: o.Reply}
}

// Rows are what one program of a batch works on.
type Rows struct {
	*caspaxos.Tx
	batch   *batch
	program *Program
	used    []usedRow
	cleared []partition.KeyRange
	// ending is set once the program lacks a partition.
	ending Ending
}

type usedRow struct {
	*caspaxos.State
	key, head []byte
}

// need locks the partitions that are not locked yet. It reports false if the program has to end.
func (r *Rows) need(heads ...[]byte) bool {
	b, p := r.batch, r.program
	var missing [][]byte
	for _, head := range heads {
		if !slices.ContainsFunc(p.Heads, func(known []byte) bool { return bytes.Equal(known, head) }) {
			p.Heads = append(p.Heads, head)
		}
		if b.byHead[string(head)] == nil {
			missing = append(missing, head)
		}
	}
	switch {
	case len(p.Heads) > MaxPartitions:
		r.ending.Err = ErrManyPartitions
	case len(missing) == 0:
	case b.cfg.Claim(missing):
		b.lock(missing, nil, nil)
	default:
		r.ending.Again = true
	}
	r.ending.Err = cmp.Or(r.ending.Err, b.failureOf(heads))
	return r.ending.isOpen()
}

// state is the caspaxos.Rows of the program.
func (r *Rows) state(key []byte) *caspaxos.State {
	return r.stateFrom(r.batch.reader.Read, key)
}

func (r *Rows) stateFrom(read func([]byte) record.Record, key []byte) *caspaxos.State {
	b := r.batch
	of, _ := b.cfg.Rule.Of(key)
	head := partition.HeadKey(of)
	if !r.need(head) {
		return nil
	}
	s := b.states[string(key)]
	if s == nil {
		found := &caspaxos.Found{
			Record: read(key), NoRoom: b.byHead[string(head)].NoRoom, Opaque: partition.IsCompound, Lifespans: partition.Lifespans{}, Page: partition.IsPage(key),
		}
		if b.reader.Err != nil {
			return nil
		}
		if expiry := found.Record.ExpiresAt; expiry > b.nowMillis {
			b.firstExpiry = min(expiry, cmp.Or(b.firstExpiry, expiry))
		}
		s = found.State(b.nowMillis)
		b.states[string(key)] = s
	}
	r.used = append(r.used, usedRow{s, bytes.Clone(key), head})
	return s
}

// Create is partition.Round.Create.
func (r *Rows) Create(page []byte) {
	r.stateFrom(func([]byte) record.Record { return record.Record{} }, page)
}

// Partitions locks all shards, and returns them. It reports false if the program has to end.
// REQUIRES: the rule has shards.
func (r *Rows) Partitions() ([]workspace.Partition, bool) {
	if !r.need(r.batch.cfg.Rule.Heads()...) {
		r.End(caspaxos.Declined)
		return nil, false
	}
	return r.batch.held(), true
}

// ScanKeys is partition.ScanKeys for all shards. It reports false if the program has to end.
// REQUIRES: the rule has shards.
func (r *Rows) ScanKeys(q partition.Query, yield func(key []byte, sure bool) bool) (stoppedAt []byte, ok bool) {
	if _, ok := r.Partitions(); !ok {
		return nil, false
	}
	return r.batch.reader.ScanKeys(q, r, yield)
}

// Clear gives all shards range tombstones. It reports false if the program has to end.
// REQUIRES: the rule has shards, and the program writes nothing afterwards.
func (r *Rows) Clear(ranges []partition.KeyRange) bool {
	all, ok := r.Partitions()
	if slices.ContainsFunc(all, func(p workspace.Partition) bool { return p.NoRoom == caspaxos.NotWritable }) {
		r.End(caspaxos.NotWritable)
		return false
	}
	r.cleared = ranges
	return ok
}

// NowMillis returns the time by which values have expired.
func (r *Rows) NowMillis() int64 { return r.batch.nowMillis }

// Changes implements partition.Changed.
func (r *Rows) Changes(key []byte) bool { return r.batch.states[string(key)] != nil }

// Added implements partition.Changed.
func (r *Rows) Added() iter.Seq[string] { return maps.Keys(r.batch.states) }
