// Package waiting tells blocked clients when to try again. It gives only hints, which may be lost: so a node also probes the keys for which
// its clients wait. Whether a client gets a job is decided in a round, and nothing here has to survive a failure.
package waiting

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
)

const (
	// ProbeInterval is how often Due should be called. It returns up to minProbes keys, or else each key once in maxIntervals calls.
	ProbeInterval = time.Second
	minProbes     = 100
	maxIntervals  = 10
)

// Key stands for a key of a namespace.
type Key uint64

// KeyOf returns the Key for a key.
func KeyOf(namespace string, key []byte) Key {
	return Key(3*xxhash.Sum64String(namespace) + xxhash.Sum64(key))
}

// Interest knows for which keys somebody may be waiting at any node, so that other writes cause no hints. The zero value is ready to use.
type Interest struct{ until [1 << 16]atomic.Uint32 }

// Note says that somebody waits for a key.
func (i *Interest) Note(k Key) {
	i.until[k%Key(len(i.until))].Store(uint32(time.Now().Add(3 * maxIntervals * ProbeInterval).Unix()))
}

// Has reports whether somebody may be waiting for a key.
func (i *Interest) Has(k Key) bool {
	return i.until[k%Key(len(i.until))].Load() > uint32(time.Now().Unix())
}

// Queues has the waiters of a node, for each key in the order of their arrival. The zero value is ready to use.
type Queues struct {
	mu sync.Mutex
	of map[Key]*queue
	// turns has the queues in the order in which they are probed.
	turns list.List
}

type queue struct {
	Probe
	waiters list.List
	turn    *list.Element
	// state is what the last probe has found.
	state State
}

// Probe is a key whose State is wanted.
type Probe struct {
	Namespace string
	Key       []byte
}

// State changes with each write of a key.
type State uint64

const (
	// Absent is the state of a key without a value.
	Absent State = iota
	// unknown is that of a stream before its first probe. Those who pop wait only while their keys are absent.
	unknown
)

// Waiter is a blocked client.
type Waiter struct {
	queues *Queues
	places map[Key]*list.Element
	shares bool
	woken  chan struct{}
}

// Join adds a waiter, which must Leave. It has to join before its first try. One that shares leaves what it finds to others, too.
func (q *Queues) Join(namespace string, keys [][]byte, shares bool) *Waiter {
	w := &Waiter{q, map[Key]*list.Element{}, shares, make(chan struct{}, 1)}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of == nil {
		q.of = map[Key]*queue{}
	}
	for _, key := range keys {
		k := KeyOf(namespace, key)
		if q.of[k] == nil {
			q.of[k] = &queue{Probe: Probe{namespace, append([]byte(nil), key...)}}
			q.of[k].turn = q.turns.PushBack(q.of[k])
		}
		if shares && q.of[k].state == Absent {
			q.of[k].state = unknown
		}
		if w.places[k] == nil {
			w.places[k] = q.of[k].waiters.PushBack(w)
		}
	}
	return w
}

// Wake wakes the waiters of a key, up to the first one that does not share.
func (q *Queues) Wake(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.of[k]; queue != nil {
		for e := queue.waiters.Front(); e != nil && e.Value.(*Waiter).wake(); e = e.Next() {
		}
	}
}

// Due returns the keys whose turn it is to be probed.
func (q *Queues) Due() (due []Probe) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for range min(len(q.of), max(minProbes, len(q.of)/maxIntervals+1)) {
		due = append(due, q.turns.Front().Value.(*queue).Probe)
		q.turns.MoveToBack(q.turns.Front())
	}
	return due
}

// Found notes the result of a probe, and wakes all waiters of the key if that has changed.
func (q *Queues) Found(k Key, state State) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.of[k]; queue != nil && queue.state != state {
		queue.state = state
		for e := queue.waiters.Front(); e != nil; e = e.Next() {
			e.Value.(*Waiter).wake()
		}
	}
}

func (w *Waiter) wake() (shares bool) {
	select {
	case w.woken <- struct{}{}:
	default:
	}
	return w.shares
}

// Leave wakes those that become the first of their queues, since there may be more for them, unless the waiter has left for lack of any.
func (w *Waiter) Leave(inVain bool) {
	q := w.queues
	q.mu.Lock()
	defer q.mu.Unlock()
	for k, place := range w.places {
		if next := place.Next(); place.Prev() == nil && next != nil && (!inVain || len(w.woken) > 0) {
			next.Value.(*Waiter).wake()
		}
		if q.of[k].waiters.Remove(place); q.of[k].waiters.Len() == 0 {
			q.turns.Remove(q.of[k].turn)
			delete(q.of, k)
		}
	}
}

// Wait returns when the waiter should try again, or false when ctx has ended.
func (w *Waiter) Wait(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	select {
	case <-w.woken:
		return true
	case <-ctx.Done():
		return false
	}
}
