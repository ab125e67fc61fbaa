// Package waiting tells blocked clients when to try again. It gives only hints: a client that gets none tries again after a while, and
// whether it gets a job is decided in a round. So nothing here has to survive a failure.
package waiting

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"
)

// The first waiter of a key tries again after pollInterval without a hint, and the others after idleInterval.
const (
	pollInterval = time.Second
	idleInterval = 10 * time.Second
)

// Key stands for a key of a namespace.
type Key uint64

// KeyOf returns the Key for a key.
func KeyOf(namespace string, key []byte) Key {
	return Key(3*xxhash.Sum64String(namespace) + xxhash.Sum64(key))
}

// Interest knows for which keys somebody may be waiting at any node, so that other writes cause no hints. The zero value is ready to use.
type Interest struct{ until [1 << 14]atomic.Int64 }

// Note says that somebody waits for a key.
func (i *Interest) Note(k Key) {
	i.until[k%Key(len(i.until))].Store(time.Now().Add(3 * pollInterval).UnixMilli())
}

// Has reports whether somebody may be waiting for a key.
func (i *Interest) Has(k Key) bool {
	return i.until[k%Key(len(i.until))].Load() > time.Now().UnixMilli()
}

// Queues has the waiters of a node, for each key in the order of their arrival. The zero value is ready to use.
type Queues struct {
	mu sync.Mutex
	of map[Key]*list.List
}

// Waiter is a blocked client.
type Waiter struct {
	queues *Queues
	places map[Key]*list.Element
	shares bool
	woken  chan struct{}
}

// Join adds a waiter, which must Leave. It has to join before its first try. One that shares leaves what it finds to others, too.
func (q *Queues) Join(keys []Key, shares bool) *Waiter {
	w := &Waiter{q, map[Key]*list.Element{}, shares, make(chan struct{}, 1)}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.of == nil {
		q.of = map[Key]*list.List{}
	}
	for _, k := range keys {
		if q.of[k] == nil {
			q.of[k] = list.New()
		}
		if w.places[k] == nil {
			w.places[k] = q.of[k].PushBack(w)
		}
	}
	return w
}

// Wake wakes the waiters of a key, up to the first one that does not share.
func (q *Queues) Wake(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if queue := q.of[k]; queue != nil {
		for e := queue.Front(); e != nil && e.Value.(*Waiter).wake(); e = e.Next() {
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

// Leave wakes those that become the first of their queues, since there may be more for them.
func (w *Waiter) Leave() {
	w.queues.mu.Lock()
	defer w.queues.mu.Unlock()
	for k, place := range w.places {
		if next := place.Next(); place.Prev() == nil && next != nil {
			next.Value.(*Waiter).wake()
		}
		if w.queues.of[k].Remove(place); w.queues.of[k].Len() == 0 {
			delete(w.queues.of, k)
		}
	}
}

// Wait returns when the waiter should try again, or false when ctx has ended.
func (w *Waiter) Wait(ctx context.Context) bool {
	pause := idleInterval
	w.queues.mu.Lock()
	for _, place := range w.places {
		if place.Prev() == nil || w.shares {
			pause = pollInterval
		}
	}
	w.queues.mu.Unlock()
	select {
	case <-w.woken:
	case <-time.After(pause):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
