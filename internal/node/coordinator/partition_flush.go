package coordinator

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// A head is flushed with the next accept once it has flushBytes of rows, or after flushInterval. It is flushed by itself after idleAfter
// without a change, and above maxUnflushedBytes: the next head would have to carry all that once more.
const (
	flushBytes    = 1 << 10
	flushInterval = 100 * time.Millisecond
	// Where rounds take long, it waits for four of them, because the next change would have to wait for the prune.
	idleAfter    = 50 * time.Millisecond
	maxIdleAfter = time.Second
	// maxPrunes allows for one round that only gets a new ballot. If other nodes keep the head open, it is theirs to prune.
	maxPrunes = 2
)

var maxUnflushedBytes = metamorphic.Limit("coordinator.maxUnflushedBytes", 64<<10, 2<<10)

// decidedHead has the rows of a decided head. A majority has stored those up to flushed.
type decidedHead struct {
	ballot  record.Version
	rows    partition.Rows
	flushed hlc.Timestamp
}

// entries returns the rows that are not flushed, as they are stored.
func (h decidedHead) entries() ([]*replicav1.Entry, error) {
	rows, err := h.rows.Stamped(h.ballot, h.flushed)
	return topology.Convert(rows, func(row partition.Row) *replicav1.Entry { return &replicav1.Entry{Key: row.Key, Record: row.Record} }), err
}

type flushResult struct {
	ballot hlc.Timestamp
	err    error
}

func (h *partitionRegister) unflushedBytes() int { return h.rows.BytesAfter(h.flushed) }

func (h *partitionRegister) note(f flushResult) {
	if h.failure, h.rewrite = f.err, reasonOf(f.err) == kverror.ReasonBelowPromise; f.err == nil || mutant.On("failed-flush-counts") {
		h.flushed = max(h.flushed, f.ballot)
	}
}

// flushRows returns when a majority has stored the rows of a head (rule 6).
func (c *Coordinator) flushRows(r *run, ns *topology.Namespace, vnode uint32, head decidedHead, skipCopies bool) error {
	entries, err := head.entries()
	if err != nil || len(entries) == 0 {
		return err
	}
	r.allowTransfer(head.rows.BytesAfter(head.flushed))
	return retryOnStaleEpoch(r, func() error {
		t := c.cfg.Fence.Topology()
		now := t.NamespaceByID(ns.ID)
		if now == nil {
			return kverror.AsError(topology.ErrNamespaceNotFound(ns.Name))
		}
		w, err := c.newWrite(writeJob{
			topology: t, namespace: now, vnode: vnode, goals: now.Writes(quorum.Spec{}), hints: now.Hints, run: r, entries: entries,
			source: replicav1.Source_SOURCE_FIRST_HAND, decided: true, reclaims: true, skipCopies: skipCopies,
		})
		if err != nil {
			return err
		}
		w.send()
		return w.wait()
	})
}

func (h *partitionRegister) startFlush() {
	r, done := h.proposer, make(chan flushResult, 1)
	h.flushing, h.flushedAt = done, time.Now()
	head, vnode := h.decidedHead, h.vnode
	r.c.detach(func(own *run) {
		err := r.c.flushRows(own, h.ns, vnode, head, false)
		if err != nil {
			r.c.rounds.failedFlushes.Inc()
		}
		done <- flushResult{head.ballot.Time, err}
		r.wake()
	})
}

// pollFlush notes the result of the flush in the background, if that has ended.
func (h *partitionRegister) pollFlush() {
	if len(h.flushing) > 0 {
		h.note(<-h.flushing)
		h.flushing = nil
	}
}

// isFlushDue reports whether the rows of the last head go with the accept, and share its message and its sync. Rows that the new head writes
// again are not needed once that is decided. All rows are stored only once in a flushInterval, for reads below a majority.
func (o partitionRound) isFlushDue() (due, all bool) {
	h, p := o.head, o.prepare
	all = time.Since(h.flushedAt) >= flushInterval
	// Rows below the promise of garbage collection would have each further round refused, too. Copies for reports get no accepts.
	return (all || h.unflushedBytes() >= flushBytes) && o.refused == 0 && !h.rewrite && h.flushing == nil && len(p.topology.Copies(p.vnode, p.namespace.ID)) == 0, all
}

func (o partitionRound) accept() error {
	h, all := o.head, o.rows.flushAll
	o.announce()
	if mutant.On("undecided-head-flushed") {
		_ = o.c.flushRows(&o.run, h.ns, o.prepare.vnode, decidedHead{o.next.Version, o.rows.carried, 0}, false)
	}
	if !o.rows.flushDue {
		return o.sendAccept()
	}
	rows, err := h.entries()
	if err == nil {
		err = o.sendAccept(slices.DeleteFunc(rows, func(e *replicav1.Entry) bool {
			row, _ := o.rows.carried.Find(e.GetKey())
			// The lock tells a replica that the other rows come from a large program (rule 26 of the feed).
			return !all && row.Time() == o.ballot().Time && !partition.IsLock(row.Key)
		})...)
	}
	if err == nil || mutant.On("failed-flush-counts") {
		if h.flushed = h.ballot.Time; all {
			h.flushedAt = time.Now()
		}
	}
	return err
}

// awaitRoom returns when the head is small enough for another round.
func (h *partitionRegister) awaitRoom() error {
	limit := 8 * maxUnflushedBytes // the next head leaves them out
	for r := h.proposer; ; r.wait(r.deadline) {
		switch h.pollFlush(); {
		case h.unflushedBytes() <= limit || h.rewrite:
			return nil
		case r.err() != nil:
			return r.err()
		case h.failure != nil:
			err := h.failure
			h.failure = nil
			return err
		case h.flushing == nil:
			h.startFlush()
		}
	}
}

// whileIdle waits for changes while the head is open. If none writes for a while, it flushes the head, and returns the change that prunes it
// (rule 7). Reads do not put that off, since each would have to decode the head. The prune then shares a round with one of them, which
// would otherwise wait for it. After a failure the head stays open, until the next write, a scan or anti-entropy finds it.
func (h *partitionRegister) whileIdle() (prune *keyChange) {
	r := h.proposer
	if h.holder != nil && !h.locked {
		return h.awaitStep()
	}
	if !h.open || mutant.On("heads-stay-open") {
		return nil
	}
	pause := min(max(idleAfter, 4*r.known.took), maxIdleAfter)
	for idleAt := time.Now().Add(pause); ; {
		h.pollFlush()
		waits, early := !r.c.queues.empty(r.at, &r.run), time.Now().Before(idleAt)
		if waits {
			early = time.Since(h.changedAt) < pause
		}
		switch {
		case waits && (early || h.locked || h.flushing != nil), h.prunes == maxPrunes:
			return nil
		case h.locked && r.c.cfg.Refuse() == nil: // each round takes a step
			h.prunes++
			return r.emptyChange(requestTimeout)
		case h.locked:
			return nil
		case early:
			r.wait(idleAt)
		case h.flushing != nil:
			r.wait(time.Now().Add(requestTimeout))
		case waits && r.c.queues.anyWrites(r.at):
			return nil
		case h.unflushedBytes() == 0 || h.rewrite:
			h.prunes++
			return r.emptyChange(time.Second + r.c.diskAllowance(r.c.cfg.Self))
		case h.failure != nil:
			return nil
		default:
			h.startFlush()
		}
	}
}

func (c *keyChange) isPrune() bool { return c.namespace == "" && c.settles() }

func (r *proposer) emptyChange(timeout time.Duration) *keyChange {
	return &keyChange{Change: caspaxos.Change{Key: []byte(r.at.key)}, deadline: time.Now().Add(timeout), answer: func(decision, error) {}}
}

// flushBeforeAnswer flushes the head if a change asks for that, or if copies for reports must have its writes (rule 14).
func (o partitionRound) flushBeforeAnswer() error {
	h, p, applied := o.head, o.prepare, false
	asked := o.rows.round.Cleared // until a majority has stored range tombstones, it cannot count its keys
	for i, c := range o.changes {
		applied, asked = applied || !c.ReadOnly && o.outcomes[i].Verdict == caspaxos.Applied, asked || c.flush
	}
	copies := len(p.topology.Copies(p.vnode, p.namespace.ID)) > 0 && !mutant.On("copies-get-rows-later")
	switch {
	case !h.open && applied && o.wrote: // otherwise the head may be absent, or too old for a copy to take it
		return o.sendToLearners() // or anti-entropy would find each head missing there
	case !asked && !(applied && copies):
		return nil
	}
	// A read must not wait for copies. But then its flush does not let the head drop rows.
	result := flushResult{h.ballot.Time, o.c.flushRows(&o.run, h.ns, h.vnode, h.decidedHead, !applied)}
	if !applied {
		result.ballot = 0
	}
	h.note(result)
	return result.err
}

// flushHead returns when a majority has stored all rows of a partition that were decided before.
func (c *Coordinator) flushHead(r *run, ns *topology.Namespace, head []byte) error {
	_, err := c.awaitRead(r, c.cfg.Fence.Topology(), ns, head, &keyChange{Change: caspaxos.Change{Verb: caspaxos.Run, ReadOnly: true}, flush: true})
	return err
}

// flushHeads flushes the open heads that may carry keys of the scan (rule 13). A majority has each decided head or a later one.
func (s *scan) flushHeads(ns *topology.Namespace) error {
	list := &scan{
		c: s.c, run: s.run, ns: ns, vnodes: s.vnodes, req: &kvv1.ScanRequest{KeysOnly: true}, mode: topology.RepairOff, page: &kvv1.ScanResponse{},
		room: firstPageRecords, roomBytes: usualPageBytes, heads: true,
	}
	list.start, list.end = ns.Partition.HeadRange(s.start, s.end)
	return list.readPage()
}

// flushListed takes the place of merge in a scan of heads.
func (s *scan) flushListed(parts []*part) error {
	var heads [][]byte
	for _, p := range parts {
		heads = append(heads, topology.Convert(p.entries, (*replicav1.Entry).GetKey)...)
	}
	heads = partition.KeysQuery(0, heads...).Keys
	errs := make([]error, len(heads))
	s.run.each(len(heads), func(r *run, i int) { errs[i] = s.c.flushHead(r, s.ns, heads[i]) })
	s.last = s.bound(parts)
	s.done = s.last == nil
	return cmp.Or(errs...)
}

// FlushHeads returns when a majority has stored all rows of a vnode that were decided before.
func (c *Coordinator) FlushHeads(ctx context.Context, ns *topology.Namespace, vnode uint32) error {
	if !ns.HasHeads() {
		return nil
	}
	return (&scan{c: c, run: c.ownGoroutine(ctx), vnodes: []uint32{vnode}}).flushHeads(ns)
}
