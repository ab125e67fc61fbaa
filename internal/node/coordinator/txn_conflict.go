package coordinator

import (
	"cmp"
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has what a request does when it meets the lock or commit record of another transaction, whose coordinator may be dead. A read
// checks the transaction's status. A write waits for it or aborts it (wound-wait), and resolves the lock. Both clean up leftovers.

// lockTTL is how long a transaction may keep a key locked before any request may abort it. That leaves time to do so within a second.
const lockTTL = 700 * time.Millisecond

// isOverdue reports whether any request may abort the transaction of a lock. On slow disks a transaction has time for two more commits: that
// of its locks, and that which resolves them.
func (c *Coordinator) isOverdue(lock *record.Lock) bool {
	return c.since(lock.Version.Time) > lockTTL+2*c.diskAllowance(c.cfg.Self)
}

// readThroughLock is readDecided for what clients see: the record of a locked key is the new one if its transaction has committed.
func (c *Coordinator) readThroughLock(r *run, namespace string, key []byte, now hlc.Timestamp, tr *trace) (*preparePhase, decision, error) {
	for {
		p, d, err := c.readDecided(r, namespace, key, now, tr)
		lock := d.record.Lock()
		if err != nil || lock == nil {
			return p, d, err
		}
		status := txn.Status{State: txn.Pending}
		if lock.Kind != 0 && !mutant.On("lock-not-looked-at") {
			if tr != nil {
				tr.add(kvv1.TraceEvent_KIND_LOCKED, "", "by a transaction, at version %s: its other keys tell whether it is done", lock.Version)
			}
			c.resolveBatcher.flush(lock.Transaction, false)
			if status, err = txn.CheckStatus(key, lock, c.readVotes(r, p.namespace, lock.Transaction)); err != nil {
				return nil, d, errLocked(err)
			}
		}
		if c.isOverdue(lock) {
			c.cleanupAsync(p.namespace, key)
		}
		switch status.State {
		case txn.Pending, txn.Aborted:
			return p, d, nil
		case txn.Committed:
			d.record = lock.Resolved(d.record, status.Version)
			d.record.Version.Time = max(d.record.Version.Time, status.Version.Time)
			if now = max(p.Found().Clock, d.clock); d.record.IsLive(now.Millis()) || !d.record.IsLive(p.now.Millis()) { // else as in readDecided
				return p, d, nil
			}
		}
		if err := r.err(); err != nil {
			return nil, d, err
		}
	}
}

// errLocked is the error of a request for a key whose transaction's status cannot be checked.
func errLocked(cause error) error {
	e := *kverror.AsError(cause)
	e.Message = "the key is part of a transaction that is under way, and another of its keys is not available: " + e.Message
	return &e
}

// A lock is first polled when its coordinator has usually resolved it, and then with exponential backoff.
const (
	firstLockPoll = 2 * time.Millisecond
	maxLockPoll   = 50 * time.Millisecond
)

// waitAndResolveLock polls and resolves the locks of a key while changes wait for them. It applies wound-wait: an older waiter aborts the
// lock's transaction, and a younger one waits until the lock is overdue. roundTime is the duration of the round that found the lock.
func (c *Coordinator) waitAndResolveLock(r *run, ns *topology.Namespace, at namespacedKey, roundTime time.Duration) {
	var last *record.Lock
	var seen time.Time
	var pause time.Duration
	var failure error
	for {
		now := time.Now()
		r.deadline = now.Add(requestTimeout)
		overdue := last != nil && max(now.Sub(seen), c.since(last.Version.Time)) > max(lockTTL+2*c.diskAllowance(c.cfg.Self), 8*roundTime)
		lock, older, left := c.queues.stillBlocked(at, func(k *keyChange) bool { return k.obsolete(now) || overdue && failure != nil })
		for _, k := range left {
			k.fail(errBlocked(failure))
		}
		switch {
		case lock == nil:
			return
		case last == nil || lock.Transaction != last.Transaction:
			last, seen, pause, failure = lock, now, firstLockPoll+2*roundTime, nil
		default:
			gone := false
			vote := c.readVotes(r, ns, lock.Transaction)([]byte(at.key))[0]
			roundTime = min(roundTime, time.Since(now))
			if gone, failure = vote.Verdict != caspaxos.Locked, nil; !gone {
				gone, failure = c.pushTxn(r, ns, []byte(at.key), lock, older || overdue)
			}
			if queue := (namespacedKey{ns.ID, string(ns.RegisterOf([]byte(at.key)))}); gone && c.queues.release(queue, at) {
				c.serveQueue(ns, queue)
			}
			pause *= 2
		}
		pause = min(pause, maxLockPoll)
		r.sleep(pause)
	}
}

// errBlocked is the error of a change that has waited for a lock in vain. failure, unless it is nil, is why the lock stays.
func errBlocked(failure error) error {
	if failure == nil {
		return kverror.Errorf(codes.Aborted, kverror.ReasonContended, "transactions had locked the key all the time: nothing was written, try again").RetryIn(20 * time.Millisecond)
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%s: nothing was written", kverror.AsError(errLocked(failure)).Message)
}

// pushTxn resolves the lock of a key if its transaction has committed or aborted, and reports whether the lock is gone. With abort set,
// it first aborts a pending transaction. The other keys are left to the requests that need them.
func (c *Coordinator) pushTxn(r *run, ns *topology.Namespace, key []byte, lock *record.Lock, abort bool) (gone bool, _ error) {
	locks := seenLocks{{key, lock.Version.Time}}
	read := locks.by(c.readVotes(r, ns, lock.Transaction))
	step := func(s caspaxos.Step) txn.Ask {
		return c.applyStep(r, ns, caspaxos.Change{Transaction: lock.Transaction, Step: s}, nil)
	}
	status, err := txn.CheckStatus(key, lock, read)
	if err == nil && status.State == txn.Pending && abort {
		status, err = txn.Abort(key, lock, locks.by(step(caspaxos.Abort)), read)
	}
	if err == nil && status.State == txn.Committed && !status.PrimaryResolved {
		err = c.logOldLocks(r, ns, locks, status.Version)
	}
	switch {
	case err != nil || status.State == txn.Pending:
		return false, err
	case status.State == txn.Aborted:
		c.rounds.ended.WithLabelValues("removed").Inc()
		err = firstFailure(step(caspaxos.Unlock)(key))
	case status.State == txn.Committed:
		c.rounds.ended.WithLabelValues("carried_out").Inc()
		if lock.Primary != nil && !status.PrimaryResolved && !mutant.On("first-key-last") {
			err = c.resolveKeys(r, ns, lock.Transaction, status.Version, nil, lock.Primary)
		}
		if err == nil {
			err = c.resolveKeys(r, ns, lock.Transaction, status.Version, nil, key)
		}
	}
	return err == nil, err
}

// readAfterPush reads a key, after resolving its lock if that is older than lockTTL.
func (c *Coordinator) readAfterPush(r *run, ns *topology.Namespace, key []byte) (decision, error) {
	d, err := c.readIn(r, ns, key)
	if lock := d.record.Lock(); err == nil && lock != nil && c.isOverdue(lock) {
		if _, err = c.pushTxn(r, ns, key, lock, true); err == nil {
			d, err = c.readIn(r, ns, key)
		}
	}
	return d, err
}

// cleanupTxn resolves the lock of a key if that is older than lockTTL, and drops the key's commit records (rule 5). It
// flushes an open head.
func (c *Coordinator) cleanupTxn(r *run, ns *topology.Namespace, key []byte) error {
	if ns.Partition.IsHead(key) {
		return c.flushHead(r, ns, key)
	}
	d, err := c.readAfterPush(r, ns, key)
	commits := d.record.CommitRecords()
	if err != nil || len(commits) == 0 {
		return err
	}
	errs := make([]error, len(commits))
	r.each(len(commits), func(r *run, i int) {
		if m := commits[i]; !c.resolved.has(m.Transaction) {
			if errs[i] = c.resolveKeys(r, ns, m.Transaction, m.Version, nil, m.Secondaries...); errs[i] == nil {
				c.resolved.add(m.Transaction)
			}
		}
	})
	settle := &keyChange{}
	for i, m := range commits {
		if errs[i] == nil {
			settle.resolved = append(settle.resolved, m.Transaction)
		}
	}
	_, err = c.awaitRead(r, c.cfg.Fence.Topology(), ns, key, settle)
	return cmp.Or(err, cmp.Or(errs...))
}

// CleanupTxns cleans up what transactions have left at keys that may never be used again: see record.Record.NeedsCleanup.
func (c *Coordinator) CleanupTxns(ctx context.Context, ns *topology.Namespace, keys [][]byte) error {
	var cleanups errgroup.Group
	cleanups.SetLimit(settleLimit)
	for _, key := range keys {
		cleanups.Go(func() error { return c.cleanupTxn(c.ownGoroutine(ctx), ns, key) })
	}
	return cleanups.Wait()
}

// maxCleanups is how many keys cleanupAsync works on at a time.
const maxCleanups = 64

// cleanupAsync cleans up a key in the background. If too many cleanups are running, it leaves the key to a later request.
func (c *Coordinator) cleanupAsync(ns *topology.Namespace, key []byte) {
	at := namespacedKey{ns.ID, string(key)}
	if !c.resolved.beginCleanup(at) {
		return
	}
	c.detach(func(r *run) {
		defer c.resolved.endCleanup(at)
		_ = c.cleanupTxn(r, ns, []byte(at.key))
	})
}

// fewCommitRecordBytes is the size from which old commit records are worth a round at each of their keys to drop them.
var fewCommitRecordBytes = metamorphic.Limit("coordinator.fewCommitRecordBytes", 512, 1)

// hasOldCommitRecords reports whether a record has commit records that their coordinators did not drop.
func (c *Coordinator) hasOldCommitRecords(rec record.Record) bool {
	size := rec.CommitRecordBytes()
	return size > caspaxos.MaxCommitRecordBytes/2 || size > fewCommitRecordBytes && c.since(rec.CommitRecords()[0].Version.Time) > caspaxos.KeepRequests
}

// keepResolved is how many transactions resolvedTxns remembers at least.
const keepResolved = 1 << 15

// resolvedTxns has the latest transactions that this node knows to lock no key, and the keys that are being cleaned up.
type resolvedTxns struct {
	mu            sync.Mutex
	recent, older map[record.Transaction]bool
	cleaning      map[namespacedKey]bool
}

func (f *resolvedTxns) add(t record.Transaction) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.recent == nil || len(f.recent) == keepResolved {
		f.recent, f.older = map[record.Transaction]bool{}, f.recent
	}
	f.recent[t] = true
}

func (f *resolvedTxns) has(t record.Transaction) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.recent[t] || f.older[t]
}

func (f *resolvedTxns) beginCleanup(k namespacedKey) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cleaning[k] || len(f.cleaning) == maxCleanups {
		return false
	}
	f.cleaning[k] = true
	return true
}

func (f *resolvedTxns) endCleanup(k namespacedKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.cleaning, k)
}

// readVotes returns a function that asks keys for their votes without writing.
func (c *Coordinator) readVotes(r *run, ns *topology.Namespace, t record.Transaction) txn.Ask {
	return func(keys ...[]byte) []txn.Vote {
		votes := make([]txn.Vote, len(keys))
		r.each(len(keys), func(r *run, i int) {
			d, err := c.readIn(r, ns, keys[i])
			if votes[i].Err = err; err == nil {
				votes[i].Outcome = caspaxos.VoteOf(d.record, d.forgotten, t)
				votes[i].Present = record.Record{} // it takes memory
			}
		})
		return votes
	}
}

// readIn is readDecided for a namespace whose name may belong to another one by now. Later rounds of this node have greater ballots
// than what it has read, so no lock is resolved at a ballot below one that decided another lock of its transaction.
func (c *Coordinator) readIn(r *run, ns *topology.Namespace, key []byte) (decision, error) {
	p, d, err := c.readDecided(r, ns.Name, key, 0, nil)
	if err == nil && p.namespace.ID != ns.ID {
		err = kverror.AsError(topology.ErrNamespaceNotFound(ns.Name))
	}
	if err == nil {
		err = c.observeTimestamp(r, d.record.Version.Time)
	}
	return d, err
}

// applyStep returns a function that applies the same step of a transaction at several keys.
func (c *Coordinator) applyStep(r *run, ns *topology.Namespace, step caspaxos.Change, tr *trace) txn.Ask {
	return func(keys ...[]byte) []txn.Vote {
		return c.changeAll(r, ns, keys, func(i int) *keyChange { return &keyChange{Change: step, named: true, trace: tr.about(keys[i])} })
	}
}

// resolveKeys resolves the locks of a committed transaction at some of its keys.
func (c *Coordinator) resolveKeys(r *run, ns *topology.Namespace, t record.Transaction, version record.Version, tr *trace, keys ...[]byte) error {
	return firstFailure(c.applyStep(r, ns, caspaxos.Change{Transaction: t, Step: caspaxos.Resolve, Version: version}, tr)(keys...))
}
