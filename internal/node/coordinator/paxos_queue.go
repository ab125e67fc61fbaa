package coordinator

import (
	"cmp"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// maxBatched is how many changes one Paxos round applies.
var maxBatched = metamorphic.Limit("coordinator.maxBatched", 128, 2)

// namespacedKey is a key of a namespace.
type namespacedKey struct {
	namespace uint32
	key       string
}

// keyQueues has the changes that wait for a round of their key. Rounds of one key would refuse each other, so this
// node runs one at a time, which applies all changes that wait. The rows of a partition share the queue of their head.
type keyQueues struct {
	mu      sync.Mutex
	waiting map[namespacedKey][]*keyChange // a key is in the map while a run serves it
	blocked map[namespacedKey]*lockWaiters // a key is in the map while waitAndResolveLock runs for it
	idle    map[namespacedKey]*run         // the runs that wait for the next change
}

// enqueue adds a change to the queue of its key, and reports whether no run serves that. The caller then has to start one.
// A change that releases a lock goes ahead of all others.
func (l *keyQueues) enqueue(k namespacedKey, c *keyChange) (serve bool) {
	l.mu.Lock()
	defer l.unlockAndWake(k)
	queue, served := l.waiting[k]
	if c.releasesLock() {
		l.waiting[k] = l.unblock(namespacedKey{k.namespace, string(c.Key)}, putFirst(queue, c))
	} else {
		l.waiting[k] = append(queue, c)
	}
	return !served
}

func (l *keyQueues) unlockAndWake(k namespacedKey) {
	r := l.idle[k]
	delete(l.idle, k)
	if l.mu.Unlock(); r != nil {
		r.wake()
	}
}

// empty reports whether no change waits for a key. The next one then wakes the run that serves it.
func (l *keyQueues) empty(k namespacedKey, r *run) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waiting[k]) > 0 {
		return false
	}
	l.idle[k] = r
	return true
}

// isFirst reports whether the first change that waits for a key meets a condition. Otherwise the next one wakes the run that serves it.
func (l *keyQueues) isFirst(k namespacedKey, r *run, meets func(*keyChange) bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if queue := l.waiting[k]; len(queue) > 0 && meets(queue[0]) {
		return true
	}
	l.idle[k] = r
	return false
}

// putBack returns changes to the front of their queue. The caller must serve the key.
func (l *keyQueues) putBack(k namespacedKey, changes []*keyChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting[k] = putFirst(l.waiting[k], changes...)
}

// putFirst puts changes at the front of a queue, behind the steps that unlock its partition. Nothing else could run before those.
func putFirst(queue []*keyChange, changes ...*keyChange) []*keyChange {
	at := 0
	for at < len(queue) && queue[at].unlocksPartition() {
		at++
	}
	return slices.Insert(queue, at, changes...)
}

// length returns how many changes wait for a key.
func (l *keyQueues) length(k namespacedKey) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.waiting[k])
}

// anyWrites reports whether a change that waits for a key may write.
func (l *keyQueues) anyWrites(k namespacedKey) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.waiting[k], (*keyChange).mayWrite)
}

// take returns changes that wait for a key, to add to those that the caller has, at most maxBatched with these. If none waits
// and the caller has none, it no longer serves the key. All changes of a round ask for the same quorum: a round succeeds or
// fails as a whole, and a put to all replicas must not make others fail while one is down. The changes of a copier get rounds of their
// own, which read no values.
func (l *keyQueues) take(k namespacedKey, has []*keyChange) []*keyChange {
	l.mu.Lock()
	defer l.mu.Unlock()
	queue := l.waiting[k]
	if len(queue) == 0 {
		if len(has) == 0 {
			delete(l.waiting, k)
			delete(l.idle, k)
		}
		return nil
	}
	first := queue[0]
	if len(has) > 0 {
		first = has[0]
	}
	n := 0
	for n < len(queue) && len(has)+n < maxBatched && queue[n].sharesRoundWith(first) {
		n++
	}
	if n == len(queue) {
		l.waiting[k] = nil
		return queue[:n:n]
	}
	taken := slices.Clone(queue[:n])
	clear(queue[:n]) // the rest shares their array, and would keep their values and replies in memory
	l.waiting[k] = queue[n:]
	return taken
}

// takeIf returns the changes that wait for a key and meet a condition. The caller must serve the key.
func (l *keyQueues) takeIf(k namespacedKey, which func(*keyChange) bool) (taken []*keyChange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.waiting[k] = slices.DeleteFunc(l.waiting[k], func(c *keyChange) bool {
		if !which(c) {
			return false
		}
		taken = append(taken, c)
		return true
	})
	return taken
}

// decided updates the changes that wait for a key with the record that a round has decided. Those that are blocked try again if it has no
// lock.
//
// If the record shows that a change was not applied before, only later versions can be those of an earlier attempt, so Since
// rises to that of the record. Otherwise the key would forget more requests than it remembers while a long queue waits, and all
// changes in it would be refused as forgotten. The Since of a transaction must be the same at all its keys.
func (l *keyQueues) decided(k namespacedKey, rec record.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	waiting := l.waiting[k]
	if b := l.blocked[k]; b != nil {
		waiting = slices.Concat(waiting, b.changes)
		if lock := rec.Lock(); lock != nil {
			b.lock = lock
		} else {
			l.waiting[k] = l.unblock(k, l.waiting[k])
		}
	} else if len(waiting) <= maxBatched { // the key remembers more requests than are ahead of each
		return
	}
	var known map[uint64]bool
	for _, c := range waiting {
		if rec.Ledger == nil || c.Since <= rec.Ledger.Forgotten || c.Step != caspaxos.NoStep && !mutant.On("since-rises") {
			continue
		}
		if known == nil {
			known = make(map[uint64]bool, rec.Ledger.Requests.Len())
			for r := range rec.Ledger.Requests.All() {
				known[r.ID] = true
			}
		}
		if !known[c.ID] {
			c.Since = max(c.Since, rec.Version.Time)
		}
	}
}

// rowDecided is decided for a row of the partition with the head k.
func (l *keyQueues) rowDecided(k, row namespacedKey, lock *record.Lock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if b := l.blocked[row]; b != nil && lock != nil {
		b.lock = lock
	} else {
		l.waiting[k] = l.unblock(row, l.waiting[k])
	}
}

// lockWaiters are the changes of a key that wait for the end of a lock. They wait outside the key's queue, or they would keep
// out the round that ends the lock.
type lockWaiters struct {
	// changes has the oldest one first.
	changes []*keyChange
	// lock is the last one that a round of this node has found.
	lock *record.Lock
}

// block makes a change wait for a lock, and reports whether it is the first to wait. The caller must then run waitAndResolveLock.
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

// unblock moves the oldest blocked changes into a queue, after those that release locks, and returns the queue.
// REQUIRES: l.mu is held.
func (l *keyQueues) unblock(k namespacedKey, queue []*keyChange) []*keyChange {
	b := l.blocked[k]
	if b == nil {
		return queue
	}
	n, at := min(len(b.changes), maxBatched/2), 0
	for at < len(queue) && queue[at].releasesLock() {
		at++
	}
	queue = slices.Concat(queue[:at], b.changes[:n], queue[at:])
	b.changes = slices.Delete(b.changes, 0, n)
	return queue
}

// release has the changes that wait for a locked key try again, and reports whether no run serves their queue k. The caller then has to
// start one.
func (l *keyQueues) release(k, locked namespacedKey) (serve bool) {
	l.mu.Lock()
	defer l.unlockAndWake(k)
	queue, served := l.waiting[k]
	if queue = l.unblock(locked, queue); len(queue) > 0 {
		l.waiting[k] = queue
	}
	return !served && len(queue) > 0
}

// stillBlocked returns the lock of a key, and whether the oldest change that waits for it goes first. Those for which leaves is true
// no longer wait. Once none does, there is no lock, and the caller stops polling.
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
