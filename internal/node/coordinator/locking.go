package coordinator

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// txnAttempt is one attempt of a transaction at its coordinator: it locks the keys, and ends the locks. The rules are those of
// internal/core/txn/DESIGN.md. A transaction over one key needs no lock, and is a write like any other.
type txnAttempt struct {
	c         *Coordinator
	namespace *topology.Namespace
	trace     *trace
	id        record.Transaction
	keys      [][]byte
	changes   []*keyChange

	// votes and receipts are those of the keys, as decide has seen them. failure is why one of them was missing.
	votes    []txn.Vote
	receipts []*kvv1.Receipt
	failure  error
	// version is that of all writes, once the transaction is done.
	version record.Version

	// aborted is set, with mu held, once locks may be removed.
	aborted atomic.Bool
	mu      struct {
		sync.Mutex
		answers []lockResult
		missing int
	}
}

// lockResult is what came of the attempt to lock a key.
type lockResult struct {
	txn.Vote
	receipt *kvv1.Receipt
	// sent is set if this attempt or an earlier one may have written the key.
	sent, arrived bool
}

// errAborted: the transaction was refused for good. Its votes say why.
var errAborted = errors.New("refused")

func errUnknown(what string, cause error) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "transaction outcome unknown: %s: %s", what, kverror.AsError(cause).Message)
}

// init makes the changes steps of one transaction. It refuses one that cannot lock all its keys: the locks that it got would
// block the other keys until it can be given up.
func (l *txnAttempt) init(r *run, id record.Transaction, age hlc.Timestamp) error {
	l.id = id
	// What is left is for giving it up, so that the client hears what became of it.
	deadline := r.deadline.Add(-min(time.Until(r.deadline)/5, time.Second))
	for i, change := range l.changes {
		change.Transaction, change.named, change.deadline, change.trace = id, true, deadline, l.trace.about(l.keys[i])
		if len(l.keys) == 1 {
			change.deadline = r.deadline
			return nil
		}
		change.Step, change.Age, change.withdrawn = caspaxos.Lock, cmp.Or(age, id.Since), &l.aborted
		if i == 0 {
			change.Secondaries = l.keys[1:]
		} else {
			change.Primary = l.keys[0]
		}
	}
	if l.c.cfg.Fence.Topology().Level < topology.LevelTransactions {
		if err := r.block(func(ctx context.Context) error { return l.c.cfg.RaiseLevel(ctx, topology.LevelTransactions) }); err != nil {
			return err
		}
	}
	t := l.c.cfg.Fence.Topology()
	for _, key := range l.keys {
		if err := l.c.checkValue(t, l.namespace.ID, t.VnodeOf(key)); err != nil {
			return withKey(err, key)
		}
	}
	return nil
}

// decide returns nil once the transaction is done, and errAborted once it never will be. The locks are then being removed.
func (l *txnAttempt) decide(r *run) error {
	answers := l.lockAll(r)
	for _, a := range answers {
		l.votes, l.receipts = append(l.votes, a.Vote), append(l.receipts, a.receipt)
	}
	status, err := txn.Count(l.votes)
	if len(l.keys) > 1 && (err != nil || status.State == txn.Forgotten) {
		if err != nil && !slices.ContainsFunc(answers, func(a lockResult) bool { return a.sent || a.Err == nil }) {
			return err // nothing was written
		}
		status, err = l.abort(r, err)
	}
	switch {
	case err != nil:
		return err
	case status.State == txn.Forgotten:
		return l.c.forgotten(!slices.ContainsFunc(answers, func(a lockResult) bool { return a.Verdict == caspaxos.RequestForgotten && !a.sent }))
	case status.State == txn.Aborted:
		l.unlockAll()
		return errAborted
	}
	if l.version = status.Version; len(l.keys) > 1 {
		l.trace.add(kvv1.TraceEvent_KIND_DONE, "", "all %d keys are locked: the transaction has taken effect", len(l.keys))
	}
	return r.c.observeTimestamp(r, l.version.Time)
}

// lockAll locks all keys at the same time. It returns when all have answered, or one has refused.
func (l *txnAttempt) lockAll(r *run) []lockResult {
	l.mu.answers, l.mu.missing = make([]lockResult, len(l.keys)), len(l.keys)
	enough := make(chan struct{}, len(l.keys))
	for i := range l.keys {
		l.mu.answers[i] = lockResult{Vote: txn.Vote{Err: context.DeadlineExceeded}, sent: true}
	}
	for i, change := range l.changes {
		change.answer = func(d decision, err error) {
			if l.onLockResult(i, lockResult{txn.Vote{Outcome: d.Outcome, Err: err}, d.receipt, change.Sent, true}) {
				enough <- struct{}{}
				r.wake()
			}
		}
		l.c.submit(l.namespace, l.keys[i], change)
	}
	_, _ = receive(r, enough) // those that are late say so
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.mu.answers)
}

// onLockResult notes the answer of a key, and reports whether lock has waited for it.
func (l *txnAttempt) onLockResult(i int, a lockResult) bool {
	l.mu.Lock()
	l.mu.answers[i] = a
	l.mu.missing--
	last, late := l.mu.missing == 0, l.aborted.Load()
	l.mu.Unlock()
	if late {
		l.unlockKey(i, a)
	}
	return last || a.Refuses()
}

// abort finds out what became of a transaction whose votes do not tell, and refuses it if it can. failure is why votes are
// missing, if any are.
func (l *txnAttempt) abort(r *run, failure error) (status txn.Status, err error) {
	r.deadline, l.failure = time.Now().Add(requestTimeout), failure
	abort := l.c.applyStep(r, l.namespace, caspaxos.Change{Transaction: l.id, Step: caspaxos.Abort}, l.trace)
	var missing [][]byte
	for i, v := range l.votes {
		if v.Err != nil {
			missing = append(missing, l.keys[i])
		}
	}
	late := abort(missing...)
	for i := range l.votes {
		if l.votes[i].Err != nil {
			l.votes[i], late = late[0], late[1:]
		}
	}
	status, err = txn.Count(l.votes)
	i := slices.IndexFunc(l.votes, func(v txn.Vote) bool { return v.Verdict == caspaxos.Locked })
	if err == nil && status.State == txn.Forgotten && i >= 0 { // an attempt at another node may have succeeded (rule 6)
		if mutant.On("hasty-unlock") {
			return txn.Status{State: txn.Aborted}, nil
		}
		lock := &record.Lock{Transaction: l.id, Version: l.votes[i].Version, Secondaries: l.keys[1:]}
		if i > 0 {
			lock.Primary, lock.Secondaries = l.keys[0], nil
		}
		status, err = txn.Abort(l.keys[i], lock, abort, l.c.readVotes(r, l.namespace, l.id))
	}
	if err != nil {
		return status, errUnknown("it may or may not take effect", err)
	}
	return status, nil
}

// unlockAll removes the locks of a transaction that was refused, also those that are still being made. It does not wait.
func (l *txnAttempt) unlockAll() {
	l.mu.Lock()
	l.aborted.Store(true)
	answers := slices.Clone(l.mu.answers)
	l.mu.Unlock()
	for i, a := range answers {
		if a.arrived {
			l.unlockKey(i, a)
		}
	}
}

func (l *txnAttempt) unlockKey(i int, a lockResult) {
	if a.Verdict == caspaxos.Locked || a.Err != nil && a.sent {
		l.c.submit(l.namespace, l.keys[i], &keyChange{
			Change: caspaxos.Change{Transaction: l.id, Step: caspaxos.Unlock}, named: true, deadline: time.Now().Add(requestTimeout),
			answer: func(decision, error) {}, // if it fails, whoever meets the lock removes it
		})
	}
}

// hasCopies reports whether writes of any key wait for a copy for reports.
func (l *txnAttempt) hasCopies() bool {
	t := l.c.cfg.Fence.Topology()
	return len(l.keys) > 1 && slices.ContainsFunc(l.keys, func(key []byte) bool {
		return slices.ContainsFunc(t.Copies(t.VnodeOf(key), l.namespace.ID), func(c topology.Copy) bool { return c.State.Awaited() })
	})
}

// execute replaces the locks of a transaction that is done by the new values (rule 3).
func (l *txnAttempt) resolveLocks(r *run) error {
	if len(l.keys) == 1 {
		return nil
	}
	r.deadline = time.Now().Add(requestTimeout)
	order := [][][]byte{l.keys[:1], l.keys[1:]}
	if mutant.On("first-key-last") {
		slices.Reverse(order)
	}
	for _, keys := range order {
		if err := l.c.resolveKeys(r, l.namespace, l.id, l.version, l.trace, keys...); err != nil {
			return err
		}
	}
	l.c.resolved.add(l.id)
	if first := l.changes[0]; first.Verb == caspaxos.Delete || first.Verb != caspaxos.Check && first.Expiry(0) != 0 {
		// The next write of the key drops the mark. None may come, and the record has to be removed once it is dead.
		// This round drops only marks of transactions that this node has finished. Other marks need a round of each of their keys.
		l.c.submit(l.namespace, l.keys[0], &keyChange{deadline: r.deadline, answer: func(d decision, err error) {
			if err == nil && d.record.Unfinished() && !d.record.Locked() {
				l.c.cleanupAsync(l.namespace, l.keys[0])
			}
		}})
	}
	return nil
}
