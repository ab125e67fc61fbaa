package coordinator

import (
	"cmp"
	"context"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file has what anybody does who meets the lock or the mark of a transaction, whose coordinator may be dead.

// lockPatience is how long a transaction may keep a key locked before anybody gives it up. It leaves time to do so within a
// second.
const lockPatience = 700 * time.Millisecond

// since returns how long ago a timestamp was.
func (c *Coordinator) since(ts hlc.Timestamp) time.Duration {
	return time.Duration(c.cfg.Clock.Now()-ts.Millis()) * time.Millisecond
}

// readThroughLock is readDecided for what clients see: the record of a locked key is the new one if its transaction is done.
func (c *Coordinator) readThroughLock(r *run, namespace string, key []byte, now hlc.Timestamp, tr *trace) (*keyPoll, decision, error) {
	for {
		p, d, err := c.readDecided(r, namespace, key, now, tr)
		lock := d.record.Lock()
		if err != nil || lock == nil {
			return p, d, err
		}
		fate := txn.Fate{State: txn.Open}
		if lock.Kind != 0 && !mutant.On("lock-not-looked-at") {
			if tr != nil {
				tr.add(kvv1.TraceEvent_KIND_LOCKED, "", "by a transaction, at version %s: its other keys tell whether it is done", lock.Version)
			}
			c.resting.met(lock.Transaction, false)
			if fate, err = txn.Look(key, lock, c.reading(r, p.namespace, lock.Transaction)); err != nil {
				return nil, d, errLocked(err)
			}
		}
		if c.since(lock.Version.Time) > lockPatience {
			c.finishLater(p.namespace, key)
		}
		switch fate.State {
		case txn.Open, txn.Refused:
			return p, d, nil
		case txn.Done:
			d.record = lock.After(d.record, fate.Version)
			d.record.Version.Time = max(d.record.Version.Time, fate.Version.Time)
			if now = p.Found().Clock; d.record.IsLive(now.Millis()) || !d.record.IsLive(p.now.Millis()) { // else as in readDecided
				return p, d, nil
			}
		}
		if err := r.over(); err != nil {
			return nil, d, err
		}
	}
}

// errLocked is the error of a request for a key whose transaction cannot be looked at.
func errLocked(cause error) error {
	e := *kverror.AsError(cause)
	e.Message = "the key is part of a transaction that is under way, and another of its keys is not available: " + e.Message
	return &e
}

// reading returns a way to ask keys for their votes without writing.
func (c *Coordinator) reading(r *run, ns *topology.Namespace, t record.Transaction) txn.Ask {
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

// readIn is readDecided for a namespace whose name may belong to another one by now.
func (c *Coordinator) readIn(r *run, ns *topology.Namespace, key []byte) (decision, error) {
	p, d, err := c.readDecided(r, ns.Name, key, 0, nil)
	if err == nil && p.namespace.ID != ns.ID {
		err = kverror.AsError(topology.ErrNamespaceNotFound(ns.Name))
	}
	return d, err
}

// stepping returns a way to make the same step of a transaction at several keys.
func (c *Coordinator) stepping(r *run, ns *topology.Namespace, step caspaxos.Change, tr *trace) txn.Ask {
	return func(keys ...[]byte) []txn.Vote {
		return c.changeAll(r, ns, keys, func(i int) *keyChange { return &keyChange{Change: step, named: true, trace: tr.about(keys[i])} })
	}
}

// changeAll changes several keys, each in a round of its own, and returns what came of that.
func (c *Coordinator) changeAll(r *run, ns *topology.Namespace, keys [][]byte, changeOf func(i int) *keyChange) []txn.Vote {
	type answer struct {
		i int
		txn.Vote
	}
	votes, answers, submitted := make([]txn.Vote, len(keys)), make(chan answer, min(len(keys), batchRounds)), 0
	for i := range votes {
		votes[i].Err = context.DeadlineExceeded
	}
	for answered := range keys {
		for ; submitted < min(len(keys), answered+batchRounds); submitted++ {
			i, change := submitted, changeOf(submitted)
			change.deadline = r.deadline
			change.answer = func(d decision, err error) {
				answers <- answer{i, txn.Vote{Outcome: d.Outcome, Err: err}}
				r.wake()
			}
			if err := c.see(r, change.Floor()); err != nil { // else the first round would be in vain
				change.answer(decision{}, err)
				continue
			}
			c.submit(ns, keys[i], change)
		}
		a, err := receive(r, answers)
		if err != nil {
			break
		}
		votes[a.i] = a.Vote
	}
	return votes
}

func firstFailure(votes []txn.Vote) (err error) {
	for _, v := range votes {
		err = cmp.Or(err, v.Err)
	}
	return err
}

// carryOut returns once some keys of a transaction that is done are no longer locked by it.
func (c *Coordinator) carryOut(r *run, ns *topology.Namespace, t record.Transaction, version record.Version, tr *trace, keys ...[]byte) error {
	return firstFailure(c.stepping(r, ns, caspaxos.Change{Transaction: t, Step: caspaxos.CarryOut, Version: version}, tr)(keys...))
}

// endLock ends the lock of a key if its transaction is done or refused, and reports whether it is gone. With giveUp it does not
// leave the transaction open. The other keys are left to those who need them.
func (c *Coordinator) endLock(r *run, ns *topology.Namespace, key []byte, lock *record.Lock, giveUp bool) (gone bool, _ error) {
	read := c.reading(r, ns, lock.Transaction)
	step := func(s caspaxos.Step) txn.Ask {
		return c.stepping(r, ns, caspaxos.Change{Transaction: lock.Transaction, Step: s}, nil)
	}
	fate, err := txn.Look(key, lock, read)
	if err == nil && fate.State == txn.Open && giveUp {
		fate, err = txn.GiveUp(key, lock, step(caspaxos.GiveUp), read)
	}
	switch {
	case err != nil || fate.State == txn.Open:
		return false, err
	case fate.State == txn.Refused:
		c.rounds.ended.WithLabelValues("removed").Inc()
		err = firstFailure(step(caspaxos.Unlock)(key))
	case fate.State == txn.Done:
		c.rounds.ended.WithLabelValues("carried_out").Inc()
		if lock.First != nil && !fate.CarriedOut && !mutant.On("first-key-last") {
			err = c.carryOut(r, ns, lock.Transaction, fate.Version, nil, lock.First)
		}
		if err == nil {
			err = c.carryOut(r, ns, lock.Transaction, fate.Version, nil, key)
		}
	}
	return err == nil, err
}

// withoutOldLock reads a key, after it has ended its lock if that is old.
func (c *Coordinator) withoutOldLock(r *run, ns *topology.Namespace, key []byte) (decision, error) {
	d, err := c.readIn(r, ns, key)
	if lock := d.record.Lock(); err == nil && lock != nil && c.since(lock.Version.Time) > lockPatience {
		if _, err = c.endLock(r, ns, key, lock, true); err == nil {
			d, err = c.readIn(r, ns, key)
		}
	}
	return d, err
}

// finish ends the lock of a key if that is old, and drops its marks (rule 5).
func (c *Coordinator) finish(r *run, ns *topology.Namespace, key []byte) error {
	d, err := c.withoutOldLock(r, ns, key)
	marks := d.record.Marks()
	if err != nil || len(marks) == 0 {
		return err
	}
	errs := make([]error, len(marks))
	r.each(len(marks), func(r *run, i int) {
		if m := marks[i]; !c.finished.has(m.Transaction) {
			if errs[i] = c.carryOut(r, ns, m.Transaction, m.Version, nil, m.Others...); errs[i] == nil {
				c.finished.add(m.Transaction)
			}
		}
	})
	_, err = c.settle(r, c.cfg.Fence.Topology(), ns, key, nil)
	return cmp.Or(err, cmp.Or(errs...))
}

// Finish ends what transactions have left at keys that nobody may touch again: see record.Record.Unfinished.
func (c *Coordinator) Finish(ctx context.Context, ns *topology.Namespace, keys [][]byte) error {
	var finishing errgroup.Group
	finishing.SetLimit(settleLimit)
	for _, key := range keys {
		finishing.Go(func() error { return c.finish(c.ownGoroutine(ctx), ns, key) })
	}
	return finishing.Wait()
}

// maxFinishing is how many keys finishLater works on at a time.
const maxFinishing = 64

// finishLater finishes a key in the background, unless too many others are ahead. Somebody will meet it again.
func (c *Coordinator) finishLater(ns *topology.Namespace, key []byte) {
	at := placeKey{ns.ID, string(key)}
	if !c.finished.begin(at) {
		return
	}
	c.detach(func(r *run) {
		defer c.finished.end(at)
		_ = c.finish(r, ns, []byte(at.key))
	})
}

// fewMarkBytes is how much room old marks may take before it is worth a round for each of their keys to drop them.
const fewMarkBytes = 512

// hasOldMarks reports whether a record has marks that their coordinators did not drop.
func (c *Coordinator) hasOldMarks(rec record.Record) bool {
	size := rec.MarkBytes()
	return size > caspaxos.MaxMarkBytes/2 || size > fewMarkBytes && c.since(rec.Marks()[0].Version.Time) > caspaxos.KeepRequests
}

// keepFinished is how many transactions finished remembers at least.
const keepFinished = 1 << 15

// finished has the latest transactions of which this node knows that they lock no key, and the keys that are being finished.
type finished struct {
	mu            sync.Mutex
	recent, older map[record.Transaction]bool
	keys          map[placeKey]bool
}

func (f *finished) add(t record.Transaction) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.recent == nil || len(f.recent) == keepFinished {
		f.recent, f.older = map[record.Transaction]bool{}, f.recent
	}
	f.recent[t] = true
}

func (f *finished) has(t record.Transaction) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.recent[t] || f.older[t]
}

func (f *finished) begin(k placeKey) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.keys[k] || len(f.keys) == maxFinishing {
		return false
	}
	f.keys[k] = true
	return true
}

func (f *finished) end(k placeKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.keys, k)
}
