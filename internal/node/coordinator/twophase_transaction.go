package coordinator

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/partition/workspace"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// crossTransaction is a twophase.Transaction at its coordinator. It runs in a goroutine of the pool.
type crossTransaction struct {
	c     *Coordinator
	queue *crossQueue
	batch *twophase.Batch
	id    uint64
	jobs  []*crossJob
	// heads are those of the batch when it began. suspect is that of a partition which has refused the last transaction, or nil.
	heads   [][]byte
	suspect []byte
	isLarge bool
	// ctx ends when the node stops during a large program.
	ctx context.Context
	ns  *topology.Namespace
	// receipt is that of the commit. refusing is the head of a partition that could not be locked, or nil.
	receipt  *kvv1.Receipt
	refusing []byte
	// waitsForCopies is set if the answers follow the release of the locks. isFinishing is set once the next batch may have begun.
	waitsForCopies, isFinishing bool
}

func (tx *crossTransaction) run() {
	c := tx.c
	defer c.background.Done()
	defer func() {
		c.cross.mu.Lock()
		defer c.cross.mu.Unlock()
		delete(c.cross.running, tx.id)
	}()
	defer func() {
		if !tx.isFinishing {
			tx.makeWay()
		}
	}()
	t := c.cfg.Fence.Topology()
	tx.ns = t.NamespaceByID(tx.queue.namespace)
	if slices.ContainsFunc(tx.jobs, tx.isMisnamed) {
		tx.answer(topology.Convert(tx.jobs, func(job *crossJob) twophase.Ending {
			if tx.isMisnamed(job) {
				return twophase.Ending{Err: topology.ErrNamespaceNotFound(job.namespace)}
			}
			return twophase.Ending{Again: true}
		}))
		return
	}
	for _, job := range tx.jobs {
		tx.bind(job)
	}
	r := c.ownGoroutine(context.Background())
	transaction := twophase.New(twophase.Config{
		Rule: tx.ns.Partition, ID: tx.id, Coordinator: c.cfg.Self, MaxBytes: t.Settings.CommandBytes(c.cfg.MemoryBytes), Claim: tx.claim,
		Steps: func(steps ...caspaxos.Change) []twophase.Result { return tx.steps(r, steps) },
		Store: func(head []byte) workspace.Store { return c.newRowStore(tx.ctx, tx.ns, head) },
		NewVersion: func() (record.Version, error) {
			r.deadline = time.Now().Add(requestTimeout)
			return c.newVersion(r, time.Time{})
		},
	})
	endings := transaction.Decide(tx.withPrimaryFirst(), tx.batch.Programs)
	c.rounds.crossBatches.Observe(float64(len(endings)))
	tx.waitsForCopies = tx.hasCopies(t)
	if !tx.waitsForCopies {
		tx.answer(endings)
		_ = transaction.Release() // after a failure, the proposers end the locks
		return
	}
	if err := transaction.Release(); err != nil { // copies for reports must have the writes before the answer
		for i := range endings {
			if endings[i].IsNoted {
				endings[i] = twophase.Ending{Err: err, InDoubt: true}
			}
		}
	}
	tx.answer(endings)
}

// isMisnamed reports whether the namespace of a request was dropped, or has another name now.
func (tx *crossTransaction) isMisnamed(job *crossJob) bool {
	return tx.ns == nil || tx.ns.Name != job.namespace
}

// withPrimaryFirst returns the heads of the batch. A partition that may refuse the lock is the primary, so that no other waits meanwhile.
// Otherwise one of this node's is, since the primary has the most steps.
func (tx *crossTransaction) withPrimaryFirst() [][]byte {
	heads := tx.heads
	i := slices.IndexFunc(heads, func(head []byte) bool { return bytes.Equal(head, tx.suspect) })
	if i < 0 {
		i = slices.IndexFunc(heads, func(head []byte) bool { return tx.c.Proposes(tx.ns, head) })
	}
	if i > 0 {
		heads[0], heads[i] = heads[i], heads[0]
	}
	return heads
}

func (tx *crossTransaction) hasCopies(t *topology.Topology) bool {
	return slices.ContainsFunc(tx.batch.Heads, func(head []byte) bool { return len(t.Copies(t.VnodeOf(tx.ns, head), tx.ns.ID)) > 0 })
}

func (tx *crossTransaction) claim(heads [][]byte) bool {
	tx.c.cross.mu.Lock()
	defer tx.c.cross.mu.Unlock()
	return tx.queue.scheduler.Claim(tx.batch, heads)
}

// bind gives a program its functions for this transaction.
func (tx *crossTransaction) bind(job *crossJob) {
	c := tx.c
	job.Run = func(rows *twophase.Rows) (caspaxos.Verdict, []byte) {
		if ranges := job.Request.Ranges; len(ranges) > 0 {
			return c.compareRanges(ranges, rows.Tx, rows), nil
		}
		if job.program == nil {
			return readKeys(rows, job.Keys)
		}
		ctx, cancel := context.WithTimeout(tx.ctx, requestTimeout)
		defer cancel()
		return c.interpret(ctx, job.namespace, job.program, &Tx{c: c, rows: rows, topology: c.cfg.Fence.Topology(), namespace: tx.ns, crosses: true})
	}
	job.RunLarge = func(cfg workspace.Config) (caspaxos.Outcome, []partition.Log, error) {
		if job.program == nil {
			return caspaxos.Outcome{Verdict: caspaxos.TooLarge}, nil, nil
		}
		c.rounds.large.Inc()
		return c.execute(tx.ctx, tx.ns, &largeProgram{namespace: job.namespace, program: job.program, readOnly: job.Request.ReadOnly, home: job.Heads[0], crosses: true, cfg: cfg})
	}
}

// readKeys is the program of a get of several keys. Its reply has their rows.
func readKeys(rows *twophase.Rows, keys [][]byte) (_ caspaxos.Verdict, reply []byte) {
	for _, key := range keys {
		o, _ := rows.Apply(&caspaxos.Change{Key: key, Verb: caspaxos.Check})
		rec := record.Record{Version: o.Version, Kind: record.Tombstone, Ledger: &record.Ledger{Written: o.Version}}
		if o.Present.Kind == record.Value {
			rec.Kind, rec.Payload, rec.ExpiresAt = record.Value, o.Present.Payload, o.Present.ExpiresAt
		}
		reply = partition.Row{Key: key, Record: record.Encode(rec)}.Append(reply)
	}
	return caspaxos.Applied, reply
}

// steps is twophase.Steps, and notes what the answers need.
func (tx *crossTransaction) steps(r *run, steps []caspaxos.Change) []twophase.Result {
	if len(steps) == 1 && steps[0].Step == caspaxos.Unlock && !tx.waitsForCopies { // the next batch's lock can share that round
		tx.isFinishing = true
		tx.makeWay()
	}
	results, receipts := tx.c.takeSteps(r, tx.ns, steps)
	for i, step := range steps {
		if step.Step == caspaxos.Lock && results[i].Err != nil {
			tx.refusing = step.Key
		}
		tx.receipt = cmp.Or(receipts[i], tx.receipt)
	}
	return results
}

// takeSteps has the proposers of some partitions take a step each. The clock of this node then follows theirs, and those of their replicas.
func (c *Coordinator) takeSteps(r *run, ns *topology.Namespace, steps []caspaxos.Change) ([]twophase.Result, []*kvv1.Receipt) {
	ns = cmp.Or(c.cfg.Fence.Topology().NamespaceByID(ns.ID), ns) // its locks have to end under any name
	r.deadline = time.Now().Add(requestTimeout)
	decisions, errs := make([]decision, len(steps)), make([]error, len(steps))
	var missing atomic.Int32
	missing.Store(int32(len(steps)))
	for i, step := range steps {
		c.submit(ns, step.Key, &keyChange{Change: step, named: true, deadline: r.deadline, answer: func(d decision, err error) {
			decisions[i], errs[i] = d, err
			if missing.Add(-1) == 0 {
				r.wake()
			}
		}})
	}
	for missing.Load() > 0 {
		r.waitForWake()
	}
	results, receipts := make([]twophase.Result, len(steps)), make([]*kvv1.Receipt, len(steps))
	for i, d := range decisions {
		results[i], receipts[i] = twophase.Result{Outcome: d.Outcome, Err: errs[i]}, d.receipt
		if d.rows != nil {
			results[i].Rows = d.rows.Rows
			results[i].Err = c.observeTimestamp(r, d.rows.clock)
		}
	}
	return results, receipts
}

// decisionOf returns the answer to a request that needs no further transaction.
func (tx *crossTransaction) decisionOf(job *crossJob, e twophase.Ending) (decision, error) {
	c, t := tx.c, tx.c.cfg.Fence.Topology()
	switch {
	case e.Err == twophase.ErrManyPartitions:
		return decision{}, badRequest("keys", len(job.Heads), twophase.MaxPartitions, "a command, script or transaction can use %d partitions: nothing was written", twophase.MaxPartitions)
	case kverror.IsBusy(e.Err):
		return decision{}, errBusy()
	case tx.isMisnamed(job):
		return decision{}, kverror.AsError(e.Err)
	case e.Err != nil:
		return decision{}, kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "a shard that the request uses is not available: %s", causeOfStep(e.Err))
	case e.Verdict == caspaxos.RequestForgotten:
		return decision{}, c.forgotten(job.sent)
	case e.Verdict == caspaxos.TooLarge && job.program != nil:
		return decision{}, errManyWrites(t.Settings.CommandBytes(c.cfg.MemoryBytes))
	case e.Verdict == caspaxos.TooLarge:
		return decision{}, errTooLarge(job.Request.Verb, t, tx.ns)
	}
	receipt := proto.CloneOf(tx.receipt)
	receipt.Version = versionProto(e.Version)
	return decision{Outcome: e.Outcome, receipt: receipt}, nil
}

// causeOfStep says why a step has failed. Whether that has taken effect says nothing about the request.
func causeOfStep(err error) string {
	if reasonOf(err) == kverror.ReasonOutcomeUnknown {
		return "a majority of its replicas has not answered in time"
	}
	return kverror.AsError(err).Message
}
