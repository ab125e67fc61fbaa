package coordinator

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// lockWaiters are the changes of a key that wait for the end of a lock. They wait beside the line of the key, or they would keep
// out the round that ends the lock.
type lockWaiters struct {
	// changes has the oldest one first.
	changes []*keyChange
	// lock is the last one that a round of this node has found.
	lock *record.Lock
}

// block has a change wait for a lock, and reports whether nobody looks after that. The caller then has to.
func (l *keyQueues) block(k namespacedKey, c *keyChange, lock *record.Lock) (first bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.blocked[k]
	if first = b == nil; first {
		b = &lockWaiters{}
		l.blocked[k] = b
	}
	i, _ := slices.BinarySearchFunc(b.changes, c, func(a, b *keyChange) int { return cmp.Or(cmp.Compare(a.Age, b.Age), cmp.Compare(a.ID, b.ID)) })
	b.changes, b.lock = slices.Insert(b.changes, i, c), lock
	return first
}

// unblock moves the oldest blocked changes into a line, after those that end locks, and returns the line.
// REQUIRES: l.mu is held.
func (l *keyQueues) unblock(k namespacedKey, queue []*keyChange) []*keyChange {
	b := l.blocked[k]
	if b == nil {
		return queue
	}
	n, at := min(len(b.changes), maxBatched/2), 0
	for at < len(queue) && queue[at].Step.ReleasesLock() {
		at++
	}
	queue = slices.Concat(queue[:at], b.changes[:n], queue[at:])
	b.changes = slices.Delete(b.changes, 0, n)
	return queue
}

// release has blocked changes try again, and reports whether no run serves their line. The caller then has to start one.
func (l *keyQueues) release(k namespacedKey) (serve bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	queue, served := l.waiting[k]
	if queue = l.unblock(k, queue); len(queue) > 0 {
		l.waiting[k] = queue
	}
	return !served && len(queue) > 0
}

// stillBlocked returns the lock of a key, and whether the oldest change that waits for it goes first. Those for which leaves is true
// no longer wait. Once none does, there is no lock, and the caller no longer looks after it.
func (l *keyQueues) stillBlocked(k namespacedKey, leaves func(*keyChange) bool) (_ *record.Lock, older bool, left []*keyChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.blocked[k]
	b.changes = slices.DeleteFunc(b.changes, func(c *keyChange) bool {
		if !leaves(c) {
			return false
		}
		left = append(left, c)
		return true
	})
	if len(b.changes) == 0 {
		delete(l.blocked, k)
		return nil, false, left
	}
	return b.lock, b.lock.YoungerThan(b.changes[0].Age, b.changes[0].ID), left
}

// A lock is first looked at when its coordinator would mostly have ended it, and then after longer and longer pauses.
const (
	firstLockPoll = 2 * time.Millisecond
	maxLockPoll   = 50 * time.Millisecond
)

// waitAndResolveLock ends the locks of a key, as far as it may, while changes wait for them. moment is how long the round took that found
// the first one.
func (c *Coordinator) waitAndResolveLock(r *run, ns *topology.Namespace, at namespacedKey, roundTime time.Duration) {
	var last *record.Lock
	var seen time.Time
	var pause time.Duration
	var failure error
	for {
		now := time.Now()
		r.deadline = now.Add(requestTimeout)
		overdue := last != nil && max(now.Sub(seen), c.since(last.Version.Time)) > max(lockTTL, 8*roundTime)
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
			if gone && c.queues.release(at) {
				c.serveQueue(ns, at)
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
