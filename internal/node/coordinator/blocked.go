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

// blocked are the changes of a key that wait for the end of a lock. They wait beside the line of the key, or they would keep
// out the round that ends the lock.
type blocked struct {
	// changes has the oldest one first.
	changes []*keyChange
	// lock is the last one that a round of this node has found.
	lock *record.Lock
}

// block has a change wait for a lock, and reports whether nobody looks after that. The caller then has to.
func (l *keyLines) block(k placeKey, c *keyChange, lock *record.Lock) (look bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.blocked[k]
	if look = b == nil; look {
		b = &blocked{}
		l.blocked[k] = b
	}
	i, _ := slices.BinarySearchFunc(b.changes, c, func(a, b *keyChange) int { return cmp.Or(cmp.Compare(a.Age, b.Age), cmp.Compare(a.ID, b.ID)) })
	b.changes, b.lock = slices.Insert(b.changes, i, c), lock
	return look
}

// unblock moves the oldest blocked changes into a line, after those that end locks, and returns the line.
// REQUIRES: l.mu is held.
func (l *keyLines) unblock(k placeKey, line []*keyChange) []*keyChange {
	b := l.blocked[k]
	if b == nil {
		return line
	}
	n, at := min(len(b.changes), maxJoined/2), 0
	for at < len(line) && line[at].Step.Ends() {
		at++
	}
	line = slices.Concat(line[:at], b.changes[:n], line[at:])
	b.changes = slices.Delete(b.changes, 0, n)
	return line
}

// release has blocked changes try again, and reports whether no run serves their line. The caller then has to start one.
func (l *keyLines) release(k placeKey) (serve bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	line, served := l.waiting[k]
	if line = l.unblock(k, line); len(line) > 0 {
		l.waiting[k] = line
	}
	return !served && len(line) > 0
}

// stillBlocked returns the lock of a key, and whether the oldest change that waits for it goes first. Those for which leaves is true
// no longer wait. Once none does, there is no lock, and the caller no longer looks after it.
func (l *keyLines) stillBlocked(k placeKey, leaves func(*keyChange) bool) (_ *record.Lock, older bool, left []*keyChange) {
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
	return b.lock, b.lock.Before(b.changes[0].Age, b.changes[0].ID), left
}

// A lock is first looked at when its coordinator would mostly have ended it, and then after longer and longer pauses.
const (
	firstLook   = 2 * time.Millisecond
	longestLook = 50 * time.Millisecond
)

// lookAfter ends the locks of a key, as far as it may, while changes wait for them. moment is how long the round took that found
// the first one.
func (c *Coordinator) lookAfter(r *run, ns *topology.Namespace, at placeKey, moment time.Duration) {
	var last *record.Lock
	var seen time.Time
	var pause time.Duration
	var failure error
	for {
		now := time.Now()
		r.deadline = now.Add(requestTimeout)
		overdue := last != nil && max(now.Sub(seen), c.since(last.Version.Time)) > max(lockPatience, 8*moment)
		lock, older, left := c.lines.stillBlocked(at, func(k *keyChange) bool { return k.isOver(now) || overdue && failure != nil })
		for _, k := range left {
			k.fail(errBlocked(failure))
		}
		switch {
		case lock == nil:
			return
		case last == nil || lock.Transaction != last.Transaction:
			last, seen, pause, failure = lock, now, firstLook+2*moment, nil
		default:
			gone := false
			vote := c.reading(r, ns, lock.Transaction)([]byte(at.key))[0]
			moment = min(moment, time.Since(now))
			if gone, failure = vote.Verdict != caspaxos.Locked, nil; !gone {
				gone, failure = c.endLock(r, ns, []byte(at.key), lock, older || overdue)
			}
			if gone && c.lines.release(at) {
				c.serveLine(ns, at)
			}
			pause *= 2
		}
		pause = min(pause, longestLook)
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
