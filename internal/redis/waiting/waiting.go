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
	// lines has the waiters by their rivals. Only the first of a line is woken, and wakes the next one when it has been served.
	lines map[string]*list.List
	turn  *list.Element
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
	rivals string
	woken  chan struct{}
}

// Join adds a waiter, which must Leave. It has to join before its first try. Waiters with the same rivals compete for the same
// elements. Those with "" take nothing away from each other.
func (q *Queues) Join(namespace string, keys [][]byte, rivals string, streams bool) *Waiter {
	w := &Waiter{q, map[Key]*list.Element{}, rivals, make(chan struct{}, 1)}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of == nil {
		q.of = map[Key]*queue{}
	}
	for _, key := range keys {
		k := KeyOf(namespace, key)
		if q.of[k] == nil {
			q.of[k] = &queue{Probe: Probe{namespace, append([]byte(nil), key...)}, lines: map[string]*list.List{}}
			q.of[k].turn = q.turns.PushBack(q.of[k])
		}
		if streams && q.of[k].state == Absent {
			q.of[k].state = unknown
		}
		if q.of[k].lines[rivals] == nil {
			q.of[k].lines[rivals] = list.New()
		}
		if w.places[k] == nil {
			w.places[k] = q.of[k].lines[rivals].PushBack(w)
		}
	}
	return w
}

// Wake wakes those waiters of a key that a new element may serve.
func (q *Queues) Wake(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.of[k]; queue != nil {
		queue.wake()
	}
}

func (q *queue) wake() {
	for rivals, line := range q.lines {
		for e := line.Front(); e != nil; e = e.Next() {
			e.Value.(*Waiter).wake()
			if rivals != "" {
				break
			}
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

// Found notes the result of a probe, and does what Wake does if that has changed.
func (q *Queues) Found(k Key, state State) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.of[k]; queue != nil && queue.state != state {
		queue.state = state
		queue.wake()
	}
}

func (w *Waiter) wake() {
	select {
	case w.woken <- struct{}{}:
	default:
	}
}

// Leave wakes those that become the first of their queues, since there may be more for them, unless the waiter has left for lack of any.
func (w *Waiter) Leave(inVain bool) {
	q := w.queues
	q.mu.Lock()
	defer q.mu.Unlock()
	for k, place := range w.places {
		if next := place.Next(); w.rivals != "" && place.Prev() == nil && next != nil && (!inVain || len(w.woken) > 0) {
			next.Value.(*Waiter).wake()
		}
		lines := q.of[k].lines
		lines[w.rivals].Remove(place)
		if lines[w.rivals].Len() == 0 {
			delete(lines, w.rivals)
		}
		if len(lines) == 0 {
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
