package coordinator

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// rowReader reads the stored rows that belong to the head which a prepare phase has found.
type rowReader struct {
	prepare *preparePhase
	run     *run
	// bound is the latest time of such a row (rule 4).
	bound hlc.Timestamp
	// certificate and promise are the greatest ones of garbage collection that a replica has named.
	certificate, promise hlc.Timestamp
	readBytes            int
}

func newRowReader(p *preparePhase, bound hlc.Timestamp) *rowReader {
	r := &rowReader{prepare: p, run: p.run, bound: bound}
	r.observe(p)
	return r
}

func (r *rowReader) observe(p *preparePhase) {
	for _, reply := range p.pages {
		r.certificate, r.promise = max(r.certificate, reply.Certificate), max(r.promise, reply.Promise)
	}
}

// firstPage returns the rows that came with the head, if all replicas have the same head and rows. Otherwise it asks again (rule 3).
func (r *rowReader) firstPage(q *partition.Query, f caspaxos.Found) (partition.Page, error) {
	if len(q.Keys)+len(q.End) == 0 {
		return partition.Page{}, nil
	}
	replies := r.prepare.pages
	full := slices.IndexFunc(replies, func(r *reply) bool { return r.Full })
	differ := slices.ContainsFunc(replies, func(r *reply) bool { return r.page.GetDigest() != replies[0].page.GetDigest() })
	if full < 0 || len(f.Stale) > 0 && !mutant.On("rows-before-head") || differ && !mutant.On("rows-of-one-replica") {
		return r.askAgain(q)
	}
	return r.join(q, replies[full:full+1])
}

// askAgain reads stored rows from a majority.
func (r *rowReader) askAgain(q *partition.Query) (partition.Page, error) {
	for first := r.prepare; ; {
		p, err := first.c.newPreparePhase(r.run, first.topology, first.namespace, first.key, record.Version{}, first.now, nil)
		if err != nil {
			return partition.Page{}, err
		}
		p.rows, p.skipHead = q.Proto(), true
		if err := p.collect(); err != nil {
			return partition.Page{}, err
		}
		// Under a new certificate, one replica may have removed a tombstone that another did not have yet when it replied.
		known := r.certificate
		if r.observe(p); r.certificate == known {
			return r.join(q, p.pages)
		}
	}
}

// askHolders reads stored rows from all nodes that have replied with a head. One of them has accepted it, and others may have got it by repair.
func (r *rowReader) askHolders(f caspaxos.Found, keys [][]byte) (partition.Rows, error) {
	q, asker := &partition.Query{Keys: keys}, r.prepare.replicaQuery
	asker.run, asker.ballot, asker.rows, asker.skipHead = r.run, record.Version{}, q.Proto(), true
	answers, replies := make(chan *reply, len(f.Holders)), make([]*reply, len(f.Holders))
	for _, node := range f.Holders {
		asker.ask(reply{node: node, Reply: caspaxos.Reply{Full: true}}, time.Now(), answers)
	}
	for i := range replies {
		var err error
		if replies[i], err = receive(r.run, answers); err == nil {
			err = replies[i].err
		}
		if epoch := kverror.NewerEpoch(err); epoch > 0 {
			return nil, &staleError{err, epoch, replies[i].node}
		} else if err != nil {
			return nil, readFailed(i, len(replies), len(asker.slots), err)
		}
	}
	page, err := r.join(q, replies)
	if err == nil && len(page.Last) > 0 {
		err = fmt.Errorf("%w: a head has left out more rows than fit into a reply", record.ErrCorrupt)
	}
	return page.Rows, err
}

// join returns the greatest rows of replies. The error is that of a refused ballot if a later round has changed them.
func (r *rowReader) join(q *partition.Query, replies []*reply) (all partition.Page, _ error) {
	var latestCleared *replicav1.RowPage
	for i, reply := range replies {
		if reply.page.GetCleared() > latestCleared.GetCleared() {
			latestCleared = reply.page
		}
		rows, err := partition.DecodeRows(reply.page.GetRows())
		if err != nil {
			return all, err
		}
		if r.readBytes += len(reply.page.GetRows()); q.Reverse {
			slices.Reverse(rows)
		}
		if page := (partition.Page{Rows: rows, Last: reply.page.GetLast()}); i == 0 {
			all = page
		} else {
			all = q.Join(all, page)
		}
	}
	if !mutant.On("stored-tombstones-ignored") { // a replica that lacks them still has the rows
		all.Rows = partition.DecodeRangeTombstones(latestCleared.GetRangeTombstones()).Filter(all.Rows)
	}
	if latest := max(all.Rows.Latest(), r.certificate, hlc.Timestamp(latestCleared.GetCleared())); latest > r.bound && !mutant.On("rows-above-head") {
		return all, tooLow(latest)
	}
	return all, nil
}

// partitionPage has rows of a partition as they were at one moment.
type partitionPage struct {
	partition.Page
	// records are those of the rows.
	records []record.Record
	// now is the time by which they have expired, and clock the latest one of the replicas.
	now, clock hlc.Timestamp
	// forgotten is as in caspaxos.Found, for rows that are absent.
	forgotten hlc.Timestamp
	prepare   *preparePhase
}

// decode sets the records, and reports whether one of them expires between now and the clock of a replica.
func (p *partitionPage) decode() (expiring bool, err error) {
	between := func(expiry int64) bool { return p.now.Millis() < expiry && expiry <= p.clock.Millis() }
	p.records = make([]record.Record, len(p.Rows))
	for i, row := range p.Rows {
		if p.records[i], err = row.Decode(); err != nil {
			return false, err
		}
		lock := p.records[i].Lock()
		expiring = expiring || between(p.records[i].ExpiresAt) || lock != nil && between(lock.ExpiresAt)
	}
	return expiring, nil
}

// readRows is readDecided for rows of one partition (rule 9).
func (c *Coordinator) readRows(r *run, ns *topology.Namespace, head []byte, q *partition.Query, now hlc.Timestamp, tr *trace) (page *partitionPage, _ error) {
	for tries := 0; ; tries++ {
		err := retryOnStaleEpoch(r, func() (err error) {
			page, err = c.pollRows(r, ns, head, q, now, tr)
			return err
		})
		if reasonOf(err) == kverror.ReasonBelowPromise {
			if tries == 0 {
				continue // most rounds have ended by now
			}
			page, err = c.readInRound(r, page.prepare, q)
		}
		if err != nil {
			return nil, err
		}
		if expiring, err := page.decode(); err != nil || !expiring || mutant.On("expiry-by-one-clock") {
			return page, err
		}
		now = page.clock // as in readDecided
	}
}

// pollRows reads rows without a round. The error is that of a refused ballot if a round is in the way.
func (c *Coordinator) pollRows(r *run, ns *topology.Namespace, head []byte, q *partition.Query, now hlc.Timestamp, tr *trace) (*partitionPage, error) {
	t, ns, err := c.sameNamespace(ns)
	if err != nil {
		return nil, err
	}
	p, err := c.newPreparePhase(r, t, ns, head, record.Version{}, max(now, hlc.At(c.cfg.Clock.Now())), tr)
	if err != nil {
		return nil, err
	}
	p.rows, p.trimHead = q.Proto(), true
	page := &partitionPage{prepare: p, now: p.now}
	if err := p.collect(); err != nil {
		return page, err
	}
	f, floor := p.Found(), hlc.Max
	for _, reply := range p.pages {
		floor = min(floor, hlc.Timestamp(reply.page.GetPromise()))
	}
	carried, err := partition.DecodeRows(f.Record.Payload)
	if err != nil {
		return page, err
	}
	ballot := f.Record.Version.Time
	for _, lock := range carried.Locks() {
		if (lock.IsHeld() || !f.Decided && lock.Time() == ballot) && !mutant.On("partition-lock-ignored") {
			return page, tooLow(ballot) // a large program or a transaction may be under way, and only a round can wait for that
		}
	}
	if !f.Decided && len(f.Record.LeftOut()) > 0 && !mutant.On("left-out-rows-read") {
		return page, tooLow(ballot) // a majority may lack them
	}
	if !f.Decided && carried.RangeTombstones() != nil && carried[len(carried)-1].Time() == ballot {
		return page, tooLow(ballot) // they may never take effect
	}
	overlay := carried
	carried = q.Select(carried, nil)
	bound := ballot
	if !f.Decided && !mutant.On("rows-above-base") { // a round with a lower version may have been decided instead
		bound = f.Record.Base().Time
	}
	reader := newRowReader(p, max(bound, floor))
	if len(q.Keys) == 0 || len(carried) < len(q.Keys) {
		if page.Page, err = reader.firstPage(q, f); err != nil {
			return page, err
		}
	}
	if !f.Decided && len(carried) > 0 && q.Select(carried, page.Last).Latest() == ballot && !mutant.On("undecided-rows-read") {
		return page, tooLow(ballot)
	}
	page.Page, page.clock, page.forgotten = q.Overlay(page.Page, overlay), f.Clock, reader.promise
	return page, nil
}

// readInRound has the next round of a partition read rows, after a poll has failed to.
func (c *Coordinator) readInRound(r *run, p *preparePhase, q *partition.Query) (*partitionPage, error) {
	c.rounds.settled.WithLabelValues("get").Inc()
	d, err := c.awaitRead(r, p.topology, p.namespace, p.key, &keyChange{Change: caspaxos.Change{Verb: caspaxos.Run, ReadOnly: true}, query: q, keys: q.Keys})
	if err != nil {
		return nil, err
	}
	d.rows.prepare, p.now = p, d.rows.now
	return d.rows, nil
}

// readRow is readDecided for a row.
func (c *Coordinator) readRow(r *run, ns *topology.Namespace, key []byte, now hlc.Timestamp, tr *trace) (*preparePhase, decision, error) {
	page, err := c.readRows(r, ns, ns.RegisterOf(key), &partition.Query{Keys: [][]byte{key}}, now, tr)
	if err != nil {
		return nil, decision{}, err
	}
	d := decision{full: true, forgotten: page.forgotten, clock: page.clock}
	if len(page.records) > 0 {
		d.record, d.forgotten = page.records[0], 0
	}
	return page.prepare, d, nil
}

// readThroughLocks is readRows for what clients see. The new value of a locked row counts if its transaction was known to have committed
// before the read, and the old one if it has not committed after the read. Otherwise the rows are read again. If transactions keep
// committing, a page of a range ends before the first row in doubt. A page of keys is not read again, but is nil. The rows are in the
// direction of the query.
func (c *Coordinator) readThroughLocks(r *run, ns *topology.Namespace, head []byte, q *partition.Query, now hlc.Timestamp) (*partitionPage, error) {
	committed := map[record.Transaction]record.Version{}
	for reads := 1; r.err() == nil; reads++ {
		page, err := c.readRows(r, ns, head, q, now, nil)
		if err != nil {
			return nil, err
		}
		if q.Reverse {
			slices.Reverse(page.Rows)
			slices.Reverse(page.records)
		}
		switch sure, err := c.resolvePage(r, ns, page, committed); {
		case err != nil || sure == len(page.Rows):
			return page, err
		case len(q.Keys) > 0:
			return nil, nil
		case reads >= maxPageReads && sure > 0:
			page.Rows, page.Last = page.Rows[:sure], page.Rows[sure-1].Key
			return page, nil
		}
	}
	return nil, r.err()
}

// maxPageReads is how often a page is read before it ends early.
const maxPageReads = 8

// resolvePage resolves the locks of committed transactions in a page, and returns how many rows precede the first one in doubt. It adds
// the transactions that have committed by now.
func (c *Coordinator) resolvePage(r *run, ns *topology.Namespace, page *partitionPage, committed map[record.Transaction]record.Version) (sure int, _ error) {
	var locked []int
	for i := range page.records {
		lock := page.records[i].Lock()
		if lock == nil || lock.Kind == 0 || mutant.On("lock-not-looked-at") {
			continue
		}
		if version, ok := committed[lock.Transaction]; ok {
			page.records[i] = lock.Resolved(page.records[i], version)
			page.records[i].Version.Time = max(page.records[i].Version.Time, version.Time)
		} else {
			locked = append(locked, i)
		}
	}
	statuses, errs := make([]txn.Status, len(locked)), make([]error, len(locked))
	r.each(len(locked), func(r *run, i int) {
		key, lock := page.Rows[locked[i]].Key, page.records[locked[i]].Lock()
		statuses[i], errs[i] = txn.CheckStatus(key, lock, c.readVotes(r, ns, lock.Transaction))
		if c.isOverdue(lock) {
			c.cleanupAsync(ns, key)
		}
	})
	if err := cmp.Or(errs...); err != nil {
		return 0, errLocked(err)
	}
	sure = len(page.Rows)
	for i, status := range statuses {
		if status.State == txn.Committed {
			committed[page.records[locked[i]].Lock().Transaction] = status.Version
		}
		if status.State == txn.Committed || status.State == txn.Forgotten {
			sure = min(sure, locked[i])
		}
	}
	return sure, nil
}

// readPartition reads a page of a scan within a partition, at one moment.
func (s *scan) readPartition(head []byte) error {
	q := &partition.Query{Start: s.start, End: s.end, Reverse: s.req.GetReverse(), Limit: max(s.wanted(), 1), LimitBytes: s.roomBytes, KeysOnly: s.req.GetKeysOnly()}
	payloads := &rpc.ReadAhead{} // a page may be one value that is far larger than what was admitted
	s.run.payloads = payloads
	defer func() {
		payloads.Done()
		s.run.payloads = nil
	}()
	page, err := s.c.readThroughLocks(s.run, s.ns, head, q, hlc.At(s.nowMilli))
	if err != nil {
		return cmp.Or(payloads.Err(), err)
	}
	s.page.Epoch, s.nowMilli, s.late = page.prepare.topology.Epoch, page.now.Millis(), time.Time{}
	s.reserve(len(page.Rows))
	for i, row := range page.Rows {
		if s.full() {
			return nil
		}
		s.emit(row.Key, page.records[i])
	}
	if len(page.Last) > 0 {
		if s.last = page.Last; !s.full() {
			s.cut()
		}
	}
	return nil
}

// readPartition reads keys that share a partition. It returns nothing if a transaction over several partitions is in the way.
func (g *getAllRequest) readPartition(r *run, head []byte, keys [][]byte) ([]keySnapshot, error) {
	r.payloads = &rpc.ReadAhead{}
	defer func() { r.payloads.Done(); r.payloads = nil }()
	q := partition.KeysQuery(txn.MaxBytes, keys...)
	page, err := g.c.readThroughLocks(r, g.ns, head, q, hlc.Timestamp(g.GetToken()))
	if err != nil || page == nil || len(page.Last) > 0 {
		return nil, cmp.Or(r.payloads.Err(), err)
	}
	snapshots := make([]keySnapshot, len(keys))
	for i, key := range keys {
		var rec record.Record
		if at := slices.IndexFunc(page.Rows, func(row partition.Row) bool { return bytes.Equal(row.Key, key) }); at >= 0 {
			rec = page.records[at]
		}
		if rec.Kind == 0 {
			snapshots[i].forgotten = page.forgotten
		}
		if snapshots[i].receipt = page.prepare.receipt(rec.Written()); rec.IsLive(page.now.Millis()) {
			snapshots[i].value = rec
		}
	}
	return snapshots, g.c.observeTimestamp(r, page.Rows.Latest())
}
