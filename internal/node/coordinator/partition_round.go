package coordinator

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// This file has what a Paxos round does if its key is the head of a partition. The numbers of rules are those of
// internal/core/partition/DESIGN.md.

// maxRoundReadBytes is after how many bytes of stored rows a round makes no further change.
const maxRoundReadBytes = 8 << 20

// roundRows are the rows that a round works with.
type roundRows struct {
	*rowReader
	// declared selects the keys that the changes name. They are read with the promise, as far as first reaches.
	declared *partition.Query
	first    partition.Page
	// pages are the stored rows of the changes that have queries, and failure is why one is missing.
	pages   map[*keyChange]partition.Page
	failure error
	// carried is partition.Proposal.Rows.
	carried     partition.Rows
	speculation speculation
	// round is the one that runs the changes, and locker is partition.Proposal.Locker.
	round  *partition.Round
	locker int
	// flushDue and flushAll are the results of isFlushDue.
	flushDue, flushAll bool
}

// partitionRound is the round of a partition.
type partitionRound struct {
	*paxosRound
	head *partitionRegister
	rows *roundRows
}

// newRound has the prepare phase read the rows that the changes name, unless they are cached.
func (h *partitionRegister) newRound(o *paxosRound) registerRound {
	var keys [][]byte
	for _, c := range o.changes {
		if h.ran != nil && *h.ran == c.Transaction {
			continue
		}
		declare := func(key []byte) {
			if c.query != nil || !o.known.rows.Has(key) && string(key) != o.at.key {
				keys = append(keys, key)
			}
		}
		for _, key := range c.keys {
			declare(key)
		}
		if partition.IsStep(&c.Change) {
			for _, key := range partition.KeysOfStep(&c.Change) {
				declare(key)
			}
			continue
		}
		if string(c.Key) != o.at.key {
			declare(c.Key)
		}
		for i := range c.Parts {
			declare(c.Parts[i].Key)
		}
	}
	if h.large || h.locked { // under a lock, no change runs
		keys = nil
	}
	rows := &roundRows{declared: partition.KeysQuery(maxRoundReadBytes/2, firstKeys(keys)...)}
	if o.copies() {
		rows.declared.KeysOnly, rows.declared.LimitBytes = true, copyPageBytes
	}
	o.prepare.rows = rows.declared.Proto()
	return partitionRound{o, h, rows}
}

// needsPrepare is true if the round needs rows, the clocks of the replicas for a query or a lock, or their word on whether the partition is full.
func (o partitionRound) needsPrepare() bool {
	p, c := o.prepare, o.c
	needsClocks := func(c *keyChange) bool {
		return c.query != nil || c.Step == caspaxos.Lock && partition.IsStep(&c.Change)
	}
	return len(o.rows.declared.Keys) > 0 || o.head.large || o.head.locked || slices.ContainsFunc(o.changes, needsClocks) ||
		!p.topology.Owns(c.cfg.Self, p.vnode, p.namespace.N) || c.cfg.PartitionFull(storage.Place{Namespace: p.namespace.ID, Vnode: p.vnode}, partition.OfHead(p.key))
}

// firstKeys returns as many keys as one query names.
func firstKeys(keys [][]byte) [][]byte {
	n := 0
	for size := 0; n < len(keys) && size < caspaxos.MaxRoundBytes; n++ {
		size += len(keys[n]) + 4
	}
	return keys[:n]
}

// read returns stored rows, from the first page if that has them.
func (r *roundRows) read(q *partition.Query) (partition.Page, error) {
	if len(q.Keys) > 0 && !slices.ContainsFunc(q.Keys, func(key []byte) bool { return !r.declared.Covers(r.first.Last, key) }) {
		return partition.Page{Rows: q.Select(r.first.Rows, nil)}, nil
	}
	return r.askAgain(q)
}

// stored is partition.Round.Stored.
func (r *roundRows) stored(key []byte) (rec record.Record, promise hlc.Timestamp, err error) {
	page := r.first
	if !r.declared.Covers(page.Last, key) {
		page, err = r.askAgain(&partition.Query{Keys: [][]byte{key}})
	}
	if err == nil {
		rec, err = page.Rows.Record(key)
	}
	return rec, r.promise, err
}

// headers is partition.Round.Headers.
func (r *roundRows) headers(keys [][]byte) partition.Source {
	var found partition.Rows
	err := r.readEach(keys, true, func(_ []byte, row partition.Row) {
		if row.Record != nil {
			found = append(found, row)
		}
	})
	return func(key []byte) (record.Record, hlc.Timestamp, error) {
		rec, decodeErr := found.Record(key)
		return rec, r.promise, cmp.Or(err, decodeErr)
	}
}

// rowsOf implements programHost.
func (o partitionRound) rowsOf(tx *caspaxos.Tx) txRows { return partitionTx{tx, o.rows} }

// builtIn implements programHost, for a change that reads rows or flushes them.
func (o partitionRound) builtIn(c *keyChange) caspaxos.Program {
	r := o.rows
	if r.pages == nil {
		r.pages = map[*keyChange]partition.Page{}
	}
	return func(*caspaxos.Tx) (caspaxos.Verdict, []byte) {
		if c.query != nil && r.failure == nil {
			r.pages[c], r.failure = r.read(c.query)
		}
		return caspaxos.Applied, nil
	}
}

func (o partitionRound) propose() (err error) {
	p, h, rows := o.prepare, o.head, o.rows
	if err := o.fetchValue(); err != nil {
		return err
	}
	retake, err := o.lockToRetake()
	if err != nil {
		return err
	}
	defer o.bindPrograms(o)()
	rows.rowReader = newRowReader(p, o.versions[0].Time-1)
	if o.found.Base != 0 {
		rows.certificate, rows.promise = o.known.certificate, o.known.promise
	}
	if rows.first, err = rows.firstPage(rows.declared, o.found); err != nil {
		return err
	}
	if assert.On {
		o.assertFirstPage()
	}
	if o.copies() {
		o.cutCopies()
	}
	if len(rows.declared.Keys) > maxBatched || h.locked {
		o.moveToPool()
	}
	if slices.ContainsFunc(o.changes, func(c *keyChange) bool { return c.program != nil }) { // they read from goroutines of their own
		o.moveToPool()
		rows.run = o.c.ownGoroutine(context.Background())
		rows.run.deadline = o.deadline
	}
	h.pollFlush()
	began, f := time.Now(), o.found
	f.Decided = f.Decided || f.Record.Kind != 0 && f.Record.Version == h.ballot
	f.Resolved, f.NoRoom, f.MayLock = o.c.resolved.has, o.noRoom(), true
	f.Enough = func() bool { return rows.readBytes > maxRoundReadBytes || time.Since(began) > maxRoundWork }
	rows.flushDue, rows.flushAll = o.isFlushDue()
	along := rows.flushDue && f.Record.Kind != 0 && f.Record.Version == h.ballot
	leftOut := func(keys [][]byte) (partition.Rows, error) { return rows.askHolders(f, keys) }
	if !h.indexed {
		h.index = partition.LedgerIndex{}
	}
	h.indexed = false
	var proposal partition.Proposal
	for err = errStaleRows; err == errStaleRows; began = time.Now() {
		rows.round = &partition.Round{
			Rule: p.namespace.Partition, HeadKey: p.key, Found: f, Flushed: h.flushed, FlushesAlong: along, LeftOut: leftOut, Rewrite: h.rewrite,
			Stored: rows.stored, Speculate: rows.speculate, Confirm: rows.confirm, Headers: rows.headers,
			Check: o.checkExpiry, Index: &h.index, Cache: &o.known.rows, Commit: h.commit, Retake: retake, LacksValues: rows.declared.KeysOnly,
		}
		if proposal, err = rows.round.Propose(o.versions, o.asked); err == errStaleRows {
			o.c.rounds.refusals.WithLabelValues("stale_rows").Inc()
		}
	}
	o.next, o.outcomes, o.reclaims, rows.carried, rows.locker = proposal.Head, proposal.Outcomes, proposal.Reclaims, proposal.Rows, proposal.Locker
	return cmp.Or(err, rows.failure)
}

// maxRowHeaderBytes bounds a stored row without its key and its value.
const maxRowHeaderBytes = 128

// assertFirstPage checks the bytes of the stored rows with which a round begins.
func (o partitionRound) assertFirstPage() {
	rows := o.rows.first.Rows
	sizeBytes, largest := 0, 0
	for _, row := range rows {
		sizeBytes += len(row.Record)
		largest = max(largest, len(row.Record))
	}
	assert.That(sizeBytes-largest <= maxRoundReadBytes, "a round begins with a bounded page of rows", sizeBytes)
	if o.changes[0].Verb == caspaxos.Copy && !o.clearsCopy() {
		assert.That(sizeBytes <= len(rows)*maxRowHeaderBytes, "the round of a copier reads only headers", len(rows), sizeBytes)
	}
}

func (o partitionRound) cache() bool {
	o.known.rowsMu.Lock()
	defer o.known.rowsMu.Unlock()
	o.rows.round.Keep()
	o.known.certificate, o.known.promise = o.rows.certificate, o.rows.promise
	return true
}

func (o partitionRound) learn() error {
	h, head := o.head, o.decidedRecord()
	h.ns = o.prepare.namespace
	if head.Version != h.ballot && !o.changes[0].isPrune() {
		h.changedAt, h.prunes = time.Now(), 0
	}
	h.ballot, h.rows, h.open, h.vnode = head.Version, o.rows.carried, head.Kind == record.Value, o.prepare.vnode
	h.indexed, h.rewrite, h.large, h.failure = true, false, false, nil
	o.noteLock()
	h.noteHolder()
	o.confirmView()
	return o.flushBeforeAnswer()
}

// noRoom returns caspaxos.Found.NoRoom. Refusing the whole head instead would refuse the deletions that share its round.
func (o partitionRound) noRoom() caspaxos.Verdict {
	p := o.prepare
	switch {
	case o.found.NoRoom == caspaxos.NotWritable:
	case len(o.c.cfg.Full()) > 0 && reasonOf(o.c.checkValue(p.topology, p.namespace.ID, p.vnode)) == kverror.ReasonDiskFull:
		return caspaxos.DiskFull
	case slices.ContainsFunc(p.pages, func(r *reply) bool { return r.page.GetFull() }):
		return caspaxos.PartitionFull
	}
	return o.found.NoRoom
}

// updateWaiting is for the rows at which transactions have taken steps.
func (o partitionRound) updateWaiting() {
	for _, c := range o.changes {
		if c.Step == caspaxos.NoStep || partition.IsStep(&c.Change) {
			continue
		}
		if rec, err := o.rows.carried.Record(c.Key); err == nil && rec.Version == o.ballot() {
			o.c.queues.rowDecided(o.at, namespacedKey{o.at.namespace, string(c.Key)}, rec.Lock())
			if o.c.hasOldCommitRecords(rec) {
				o.c.cleanupAsync(o.prepare.namespace, c.Key)
			}
		}
	}
}

// complete adds the rows to the decision of a change that reads or settles some. It sees them as the round leaves them.
func (o partitionRound) complete(c *keyChange, d decision) (_ decision, err error) {
	switch {
	case c.query != nil:
		page := c.query.Truncate(c.query.Overlay(o.rows.pages[c], o.rows.carried), maxRoundReadBytes) // it may be sent to another node
		d.rows = &partitionPage{Page: page, now: o.ballot().Time, clock: o.found.Clock, forgotten: o.rows.promise}
	case d.Verdict == caspaxos.Locked && partition.IsStep(&c.Change):
		known := o.rows.round.Known(o.rows.carried, &c.Change, o.head.flushed)
		d.rows = &partitionPage{Page: partition.Page{Rows: known}, now: o.ballot().Time, clock: o.found.Clock}
	case c.settles() && string(c.Key) != o.at.key:
		d.record, err = o.rows.carried.Record(c.Key)
	}
	return d, err
}

func (o partitionRound) errTooLarge(c *keyChange, out caspaxos.Outcome) error {
	t := o.prepare.topology
	if out.Repeated && len(out.Reply) > 0 {
		return errManyWrites(t.Settings.CommandBytes(o.c.cfg.MemoryBytes))
	}
	return errTooLarge(c.Verb, t, o.prepare.namespace)
}
