package coordinator

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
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
	// levelRefusal is why the round could not take the lock.
	levelRefusal error
}

// askForRows has the prepare phase read the rows that the changes name.
func (o *paxosRound) askForRows() {
	var keys [][]byte
	for _, c := range o.changes {
		if o.head.ran != nil && *o.head.ran == c.Transaction {
			continue
		}
		if keys = append(keys, c.keys...); string(c.Key) != o.at.key {
			keys = append(keys, c.Key)
		}
		for i := range c.Parts {
			keys = append(keys, c.Parts[i].Key)
		}
	}
	if o.head.large || o.head.locked { // under a lock, no change runs
		keys = nil
	}
	o.rows = &roundRows{declared: partition.KeysQuery(maxRoundReadBytes/2, firstKeys(keys)...)}
	o.prepare.rows = o.rows.declared.Proto()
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

// readQuery returns the program of a change that reads rows or flushes them.
func (r *roundRows) readQuery(c *keyChange) caspaxos.Program {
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

// decideRows is the rest of onPromises.
func (o *paxosRound) decideRows() error {
	h := o.head
	err := o.proposeRows()
	if o.wrote = err == nil && o.next.Kind != 0; o.wrote {
		if mutant.On("undecided-head-flushed") {
			_ = o.c.flushRows(&o.run, h.ns, o.prepare.vnode, decidedHead{o.next.Version, o.rows.carried, 0}, false)
		}
		err = o.acceptAndFlush()
	}
	if err != nil {
		h.index = partition.LedgerIndex{}
		return err
	}
	head := o.decided().record
	h.ballot, h.rows, h.open, h.vnode = head.Version, o.rows.carried, head.Kind == record.Value, o.prepare.vnode
	h.rewrite, h.large, h.failure = false, false, nil
	o.noteLock()
	if err := o.flushBeforeAnswer(); err != nil {
		return err
	}
	o.answer()
	return nil
}

func (o *paxosRound) proposeRows() (err error) {
	p, h, rows := o.prepare, o.head, o.rows
	rows.rowReader = newRowReader(p, o.versions[0].Time-1)
	if rows.first, err = rows.firstPage(rows.declared, o.found); err != nil {
		return err
	}
	if len(rows.declared.Keys) > maxBatched || h.locked {
		o.moveToPool()
	}
	if slices.ContainsFunc(o.changes, func(c *keyChange) bool { return c.program != nil }) { // they read from goroutines of their own
		o.moveToPool()
		rows.run = o.c.ownGoroutine(context.Background())
		rows.run.deadline = o.deadline
	}
	o.pollFlush()
	began, f := time.Now(), o.found
	f.Decided = f.Decided || f.Record.Kind != 0 && f.Record.Version == h.ballot
	f.Resolved, f.NoRoom, f.MayLock = o.c.resolved.has, cmp.Or(f.NoRoom, o.noRoom()), o.mayLock
	f.Enough = func() bool { return rows.readBytes > maxRoundReadBytes || time.Since(began) > maxRoundWork }
	var proposal partition.Proposal
	for err = errStaleRows; err == errStaleRows; began = time.Now() {
		rows.round = &partition.Round{
			Rule: p.namespace.Partition, HeadKey: p.key, Found: f, Flushed: h.flushed, Rewrite: h.rewrite,
			Stored: rows.stored, Speculate: rows.speculate, Confirm: rows.confirm, Headers: rows.headers,
			Check: o.checkExpiry, Index: &h.index, Commit: h.commit,
		}
		if proposal, err = rows.round.Propose(o.versions, o.asked); err == errStaleRows {
			o.c.rounds.refusals.WithLabelValues("stale_rows").Inc()
		}
	}
	o.next, o.outcomes, o.reclaims, rows.carried, rows.locker = proposal.Head, proposal.Outcomes, proposal.Reclaims, proposal.Rows, proposal.Locker
	return cmp.Or(err, rows.failure)
}

// noRoom returns caspaxos.Found.NoRoom. Refusing the whole head instead would refuse the deletions that share its round.
func (o *paxosRound) noRoom() caspaxos.Verdict {
	p := o.prepare
	switch {
	case len(o.c.cfg.Full()) > 0 && reasonOf(o.c.checkValue(p.topology, p.namespace.ID, p.vnode)) == kverror.ReasonDiskFull:
		return caspaxos.DiskFull
	case slices.ContainsFunc(p.pages, func(r *reply) bool { return r.page.GetFull() }):
		return caspaxos.PartitionFull
	}
	return 0
}

// afterSteps does for the rows at which transactions have taken steps what answer does for a key by itself.
func (o *paxosRound) afterSteps() {
	for _, c := range o.changes {
		if c.Step == caspaxos.NoStep {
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

// withRows completes the decision of a change that reads or settles rows. It sees them as the round leaves them.
func (o *paxosRound) withRows(c *keyChange, d decision) (_ decision, err error) {
	switch {
	case c.query != nil:
		page := c.query.Truncate(c.query.Overlay(o.rows.pages[c], o.rows.carried), maxRoundReadBytes) // it may be sent to another node
		d.rows = &partitionPage{Page: page, now: o.ballot().Time, clock: o.found.Clock, forgotten: o.rows.promise}
	case o.rows != nil && c.settles() && string(c.Key) != o.at.key:
		d.record, err = o.rows.carried.Record(c.Key)
	}
	return d, err
}
