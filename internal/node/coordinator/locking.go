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

// locking is one attempt of a transaction at its coordinator: it locks the keys, and ends the locks. The rules are those of
// internal/core/txn/DESIGN.md. A transaction over one key needs no lock, and is a write like any other.
type locking struct {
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

	// refused is set, with mu held, once locks may be removed.
	refused atomic.Bool
	mu      struct {
		sync.Mutex
		answers []lockAnswer
		missing int
	}
}

// lockAnswer is what came of the attempt to lock a key.
type lockAnswer struct {
	txn.Vote
	receipt *kvv1.Receipt
	// sent is set if this attempt or an earlier one may have written the key.
	sent, here bool
}

// errRefused: the transaction was refused for good. Its votes say why.
var errRefused = errors.New("refused")

func errUnknown(what string, cause error) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonOutcomeUnknown, "transaction outcome unknown: %s: %s", what, kverror.AsError(cause).Message)
}

// prepare makes the changes steps of one transaction. It refuses one that cannot lock all its keys: the locks that it got would
// block the other keys until it can be given up.
func (l *locking) prepare(r *run, id record.Transaction, age hlc.Timestamp) error {
	l.id = id
	// What is left is for giving it up, so that the client hears what became of it.
	deadline := r.deadline.Add(-min(time.Until(r.deadline)/5, time.Second))
	for i, change := range l.changes {
		change.Transaction, change.named, change.deadline, change.trace = id, true, deadline, l.trace.about(l.keys[i])
		if len(l.keys) == 1 {
			change.deadline = r.deadline
			return nil
		}
		change.Step, change.Age, change.withdrawn = caspaxos.Lock, cmp.Or(age, id.Since), &l.refused
		if i == 0 {
			change.Others = l.keys[1:]
		} else {
			change.First = l.keys[0]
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

// decide returns nil once the transaction is done, and errRefused once it never will be. The locks are then being removed.
func (l *locking) decide(r *run) error {
	answers := l.lock(r)
	for _, a := range answers {
		l.votes, l.receipts = append(l.votes, a.Vote), append(l.receipts, a.receipt)
	}
	fate, err := txn.Count(l.votes)
	if len(l.keys) > 1 && (err != nil || fate.State == txn.Forgotten) {
		if err != nil && !slices.ContainsFunc(answers, func(a lockAnswer) bool { return a.sent || a.Err == nil }) {
			return err // nothing was written
		}
		fate, err = l.giveUp(r, err)
	}
	switch {
	case err != nil:
		return err
	case fate.State == txn.Forgotten:
		return l.c.forgotten(!slices.ContainsFunc(answers, func(a lockAnswer) bool { return a.Verdict == caspaxos.RequestForgotten && !a.sent }))
	case fate.State == txn.Refused:
		l.unlock()
		return errRefused
	}
	if l.version = fate.Version; len(l.keys) > 1 {
		l.trace.add(kvv1.TraceEvent_KIND_DONE, "", "all %d keys are locked: the transaction has taken effect", len(l.keys))
	}
	return r.c.see(r, l.version.Time)
}

// lock locks all keys at the same time. It returns when all have answered, or one has refused.
func (l *locking) lock(r *run) []lockAnswer {
	l.mu.answers, l.mu.missing = make([]lockAnswer, len(l.keys)), len(l.keys)
	enough := make(chan struct{}, len(l.keys))
	for i := range l.keys {
		l.mu.answers[i] = lockAnswer{Vote: txn.Vote{Err: context.DeadlineExceeded}, sent: true}
	}
	for i, change := range l.changes {
		change.answer = func(d decision, err error) {
			if l.answered(i, lockAnswer{txn.Vote{Outcome: d.Outcome, Err: err}, d.receipt, change.Sent, true}) {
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

// answered notes the answer of a key, and reports whether lock has waited for it.
func (l *locking) answered(i int, a lockAnswer) bool {
	l.mu.Lock()
	l.mu.answers[i] = a
	l.mu.missing--
	last, late := l.mu.missing == 0, l.refused.Load()
	l.mu.Unlock()
	if late {
		l.unlockKey(i, a)
	}
	return last || a.Refuses()
}

// giveUp finds out what became of a transaction whose votes do not tell, and refuses it if it can. failure is why votes are
// missing, if any are.
func (l *locking) giveUp(r *run, failure error) (fate txn.Fate, err error) {
	r.deadline, l.failure = time.Now().Add(requestTimeout), failure
	giveUp := l.c.stepping(r, l.namespace, caspaxos.Change{Transaction: l.id, Step: caspaxos.GiveUp}, l.trace)
	var missing [][]byte
	for i, v := range l.votes {
		if v.Err != nil {
			missing = append(missing, l.keys[i])
		}
	}
	late := giveUp(missing...)
	for i := range l.votes {
		if l.votes[i].Err != nil {
			l.votes[i], late = late[0], late[1:]
		}
	}
	fate, err = txn.Count(l.votes)
	i := slices.IndexFunc(l.votes, func(v txn.Vote) bool { return v.Verdict == caspaxos.Locked })
	if err == nil && fate.State == txn.Forgotten && i >= 0 { // an attempt at another node may have succeeded (rule 6)
		if mutant.On("hasty-unlock") {
			return txn.Fate{State: txn.Refused}, nil
		}
		lock := &record.Lock{Transaction: l.id, Version: l.votes[i].Version, Others: l.keys[1:]}
		if i > 0 {
			lock.First, lock.Others = l.keys[0], nil
		}
		fate, err = txn.GiveUp(l.keys[i], lock, giveUp, l.c.reading(r, l.namespace, l.id))
	}
	if err != nil {
		return fate, errUnknown("it may or may not take effect", err)
	}
	return fate, nil
}

// unlock removes the locks of a transaction that was refused, also those that are still being made. It does not wait.
func (l *locking) unlock() {
	l.mu.Lock()
	l.refused.Store(true)
	answers := slices.Clone(l.mu.answers)
	l.mu.Unlock()
	for i, a := range answers {
		if a.here {
			l.unlockKey(i, a)
		}
	}
}

func (l *locking) unlockKey(i int, a lockAnswer) {
	if a.Verdict == caspaxos.Locked || a.Err != nil && a.sent {
		l.c.submit(l.namespace, l.keys[i], &keyChange{
			Change: caspaxos.Change{Transaction: l.id, Step: caspaxos.Unlock}, named: true, deadline: time.Now().Add(requestTimeout),
			answer: func(decision, error) {}, // if it fails, whoever meets the lock removes it
		})
	}
}

// hasCopies reports whether writes of any key wait for a copy for reports.
func (l *locking) hasCopies() bool {
	t := l.c.cfg.Fence.Topology()
	return len(l.keys) > 1 && slices.ContainsFunc(l.keys, func(key []byte) bool {
		return slices.ContainsFunc(t.Copies(t.VnodeOf(key), l.namespace.ID), func(c topology.Copy) bool { return c.State.Awaited() })
	})
}

// carryOut replaces the locks of a transaction that is done by the new values (rule 3).
func (l *locking) carryOut(r *run) error {
	if len(l.keys) == 1 {
		return nil
	}
	r.deadline = time.Now().Add(requestTimeout)
	order := [][][]byte{l.keys[:1], l.keys[1:]}
	if mutant.On("first-key-last") {
		slices.Reverse(order)
	}
	for _, keys := range order {
		if err := l.c.carryOut(r, l.namespace, l.id, l.version, l.trace, keys...); err != nil {
			return err
		}
	}
	l.c.finished.add(l.id)
	if first := l.changes[0]; first.Verb == caspaxos.Delete || first.Verb != caspaxos.Check && first.Expiry(0) != 0 {
		// The next write of the key drops the mark. None may come, and the record has to be removed once it is dead.
		// This round drops only marks of transactions that this node has finished. Other marks need a round of each of their keys.
		l.c.submit(l.namespace, l.keys[0], &keyChange{deadline: r.deadline, answer: func(d decision, err error) {
			if err == nil && d.record.Unfinished() && !d.record.Locked() {
				l.c.finishLater(l.namespace, l.keys[0])
			}
		}})
	}
	return nil
}
