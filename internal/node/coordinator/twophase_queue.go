package coordinator

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// This file has the programs and transactions across shards that wait at their coordinator. The numbers of rules are those of
// internal/core/twophase/DESIGN.md.

// crossQueues has a queue for each namespace with such requests.
type crossQueues struct {
	mu          sync.Mutex
	byNamespace map[uint32]*crossQueue
	// running has the identifiers of this node's transactions, until they have tried to end their locks.
	running map[uint64]bool
	// refusing has, for some namespaces, the head of the last partition that could not be locked.
	refusing map[uint32][]byte
}

// crossQueue has the requests of one namespace.
type crossQueue struct {
	namespace uint32
	scheduler twophase.Scheduler
	// jobs has those that wait and those that run, by the identifiers of their requests.
	jobs map[uint64]*crossJob
	// large counts the large programs that run. stop ends them.
	large int
	ctx   context.Context
	stop  context.CancelFunc
	timer *time.Timer
}

// crossJob is a request. It outlasts its attempts, so that a repetition does not start a long program again.
type crossJob struct {
	twophase.Program
	// attempt is the one that waits for the answer, or nil. The job has copies of its fields: its caller may use it again once it is answered.
	attempt   *keyChange
	namespace string
	program   []byte
	age       hlc.Timestamp
	// sent is set once an attempt may take effect without its sender learning of that.
	sent bool
}

// crossAnswer is an answer that is given once the mutex is released.
type crossAnswer struct {
	to *keyChange
	decision
	err error
}

func (a crossAnswer) give() {
	isOutcome := a.err == nil || kverror.AsError(a.err).Code == codes.InvalidArgument || reasonOf(a.err) == kverror.ReasonValueTooLong
	if isOutcome || kverror.AsError(a.err).Details["final"] != "" {
		a.to.answer(a.decision, a.err)
	} else {
		a.to.fail(a.err)
	}
}

// isStatusQuery reports whether a change for partition.CoordinatorKey asks whether a transaction runs.
func (c *keyChange) isStatusQuery() bool { return c.Verb == caspaxos.Check }

// coordinate queues a change that uses several shards. It does not block.
func (c *Coordinator) coordinate(ns *topology.Namespace, change *keyChange) {
	all := &c.cross
	all.mu.Lock()
	q := all.byNamespace[ns.ID]
	if q == nil {
		q = &crossQueue{namespace: ns.ID, jobs: map[uint64]*crossJob{}}
		q.ctx, q.stop = context.WithCancel(context.Background())
		q.timer = time.AfterFunc(busyNotice/4, func() { c.expireJobs(q) })
		all.byNamespace[ns.ID] = q
	}
	var answers []crossAnswer
	switch job := q.jobs[change.ID]; {
	case job == nil:
		job = c.newJob(ns, change)
		q.jobs[change.ID] = job
		if q.scheduler.Add(&job.Program) {
			c.startBatches(q)
		}
	case job.Request.Contents != change.Contents:
		answers = append(answers, crossAnswer{to: change, decision: decision{Outcome: caspaxos.Outcome{Verdict: caspaxos.RequestReused}}})
	default:
		job.sent = !change.ReadOnly
		answers = job.answer(answers, decision{}, unavailable(errors.New("a later attempt has taken its place")))
		job.attempt = change
	}
	c.unlockAndAnswer(answers)
}

func (c *Coordinator) unlockAndAnswer(answers []crossAnswer) {
	c.cross.mu.Unlock()
	for _, a := range answers {
		a.give()
	}
}

func (c *Coordinator) newJob(ns *topology.Namespace, change *keyChange) *crossJob {
	job := &crossJob{attempt: change, namespace: change.namespace, program: change.program, sent: change.Sent, age: cmp.Or(change.Age, c.cfg.Clock.Last())}
	job.Request, job.Keys = change.Change, slices.Clip(change.keys)
	if !change.named && !change.Sent {
		change.Since = c.cfg.Clock.Last() // no replica has heard of it
		job.Request.Since = change.Since
	}
	for i := range change.Parts {
		job.Keys = append(job.Keys, change.Parts[i].Key)
	}
	job.Heads = [][]byte{ns.RegisterOf(change.Key)}
	seen := map[string]bool{string(partition.OfHead(job.Heads[0])): true}
	for _, key := range job.Keys {
		if p, _ := ns.Partition.Of(key); !seen[string(p)] {
			seen[string(p)] = true
			job.Heads = append(job.Heads, partition.HeadKey(p))
		}
	}
	return job
}

// answer adds the answer to the attempt that waits, if there is one.
func (job *crossJob) answer(answers []crossAnswer, d decision, err error) []crossAnswer {
	attempt := job.attempt
	if attempt == nil {
		return answers
	}
	job.attempt = nil
	attempt.Sent = attempt.Sent || job.sent
	return append(answers, crossAnswer{attempt, d, err})
}

// startBatches starts a transaction for each batch that can begin.
// REQUIRES: c.cross.mu is held.
func (c *Coordinator) startBatches(q *crossQueue) {
	for b := q.scheduler.Next(); b != nil; b = q.scheduler.Next() {
		tx := &crossTransaction{c: c, queue: q, batch: b, id: rand.Uint64(), ctx: q.ctx}
		for _, p := range b.Programs {
			job := q.jobs[p.Request.ID]
			p.Request.Sent = job.sent
			tx.jobs = append(tx.jobs, job)
		}
		if tx.isLarge = b.Programs[0].IsLarge; tx.isLarge {
			q.large++
		}
		tx.heads, tx.suspect = slices.Clone(b.Heads), c.cross.refusing[q.namespace]
		c.cross.running[tx.id] = true
		c.background.Add(1)
		c.cfg.Pool.Go(tx.run)
	}
}

// answer answers the requests of a transaction that has decided, or lets them wait for another one.
func (tx *crossTransaction) answer(endings []twophase.Ending) {
	c, q := tx.c, tx.queue
	c.cross.mu.Lock()
	var answers []crossAnswer
	var again []*twophase.Program
	var blocked []int
	for i, job := range tx.jobs {
		e := endings[i]
		job.sent = job.sent || e.InDoubt
		// Another attempt has begun since this one has, and could still have another outcome.
		isUnnoted := job.sent && !job.Request.ReadOnly && !e.IsNoted && e.Err == nil
		isFirstAttempt := job.attempt != nil && !job.attempt.named && !job.sent
		switch {
		case job.attempt == nil:
		case e.Verdict == caspaxos.Blocked:
			blocked = append(blocked, i)
			continue
		case e.Verdict == caspaxos.RequestForgotten && isFirstAttempt:
			job.attempt.Since = c.cfg.Clock.Last()
			job.Request.Since = job.attempt.Since
			again = append(again, &job.Program)
			continue
		case e.Again || isUnnoted:
			again = append(again, &job.Program)
			continue
		default:
			d, err := tx.decisionOf(job, e)
			answers = job.answer(answers, d, err)
		}
		delete(q.jobs, job.Request.ID)
	}
	if tx.isLarge {
		q.large--
	}
	if c.cross.refusing[q.namespace] = tx.refusing; tx.refusing == nil {
		delete(c.cross.refusing, q.namespace)
	}
	q.scheduler.Retry(again)
	c.unlockAndAnswer(answers)
	for _, i := range blocked {
		c.detach(func(r *run) { tx.awaitRowLock(r, tx.jobs[i], endings[i].Outcome) })
	}
}

// makeWay lets the next batch have the partitions. That is later than the answers, so that it includes the next requests of their clients.
func (tx *crossTransaction) makeWay() {
	c := tx.c
	c.cross.mu.Lock()
	defer c.cross.mu.Unlock()
	tx.queue.scheduler.End(tx.batch)
	c.startBatches(tx.queue)
}

// awaitRowLock lets a program wait again after it has tried to end the lock that it has met at a row.
func (tx *crossTransaction) awaitRowLock(r *run, job *crossJob, met caspaxos.Outcome) {
	c := tx.c
	r.sleep(firstLockPoll)
	abort := met.Lock.YoungerThan(job.age, job.Request.ID) || c.isOverdue(met.Lock)
	_, _ = c.pushTxn(r, tx.ns, met.LockedKey, met.Lock, abort) // if the lock stays, the program meets it again
	c.cross.mu.Lock()
	defer c.cross.mu.Unlock()
	tx.queue.scheduler.Add(&job.Program)
	c.startBatches(tx.queue)
}

// expireJobs answers the attempts whose time is over, and removes the queue once it is empty. Behind a large program, an attempt is told so
// in time, as by proposer.refuseWaiting.
func (c *Coordinator) expireJobs(q *crossQueue) {
	now, stopping := time.Now(), c.cfg.Refuse()
	c.cross.mu.Lock()
	var answers []crossAnswer
	for id, job := range q.jobs {
		var err error
		switch {
		case job.attempt == nil:
			continue
		case stopping != nil && q.large > 0:
			err = unavailable(stopping)
		case now.After(job.attempt.deadline):
			err = context.DeadlineExceeded
		case q.large > 0 && job.attempt.deadline.Before(now.Add(busyNotice)):
			err = errBusy()
		default:
			continue
		}
		if q.scheduler.Remove(&job.Program) {
			delete(q.jobs, id)
		} else {
			job.sent = !job.Request.ReadOnly
		}
		answers = job.answer(answers, decision{}, err)
	}
	c.startBatches(q) // they may have reserved partitions
	if stopping != nil && q.large > 0 {
		q.stop()
		q.ctx, q.stop = context.WithCancel(context.Background())
	}
	if len(q.jobs) == 0 && q.scheduler.IsIdle() {
		q.stop()
		delete(c.cross.byNamespace, q.namespace)
	} else {
		q.timer.Reset(busyNotice / 4)
	}
	c.unlockAndAnswer(answers)
}

// runs reports whether a transaction of this node may still end its locks itself.
func (all *crossQueues) runs(id uint64) bool {
	all.mu.Lock()
	defer all.mu.Unlock()
	return all.running[id]
}
