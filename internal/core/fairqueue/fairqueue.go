// Package fairqueue is a weighted semaphore that shares its capacity among flows by max-min fairness (Demers, Keshav and Shenker,
// "Analysis and simulation of a fair queueing algorithm", 1989): room that becomes free goes to the waiting flow that holds least. A flow
// that is alone gets all of it. The package never waits or refuses: a caller is told when its turn has come, and decides how long it waits.
package fairqueue

import (
	"container/list"
	"slices"
	"sync"
)

// Config has the bounds of a queue, in the unit of the costs.
type Config struct {
	// Capacity is how much may be held before tickets wait. The last one that gets in may exceed it, so no cost is too high.
	Capacity int64
	// A flow that holds less than Floor does not wait while all flows hold less than Capacity and Reserve together. Otherwise a short
	// request would have to wait until a long one of another flow has ended.
	Floor, Reserve int64
	// A flow that waits continues when Burst is free, or as much as it holds, or it is below Floor. Its tickets then begin together, and
	// not one for each that ends. TCP avoids its silly window syndrome in the same way (RFC 813).
	Burst int64
}

// Queue is safe for concurrent use. F identifies a flow.
type Queue[F comparable] struct {
	mu struct {
		sync.Mutex
		Config
		// held is what all flows hold, and peak the most since TakePeak.
		held, peak int64
		flows      map[F]*flow[F]
		// backlogged are the flows with tickets that wait, the one that was served longest ago first.
		backlogged []*flow[F]
	}
}

type flow[F comparable] struct {
	id F
	// held is the cost of its tickets that have had their turn, and wanted that of those in waiting.
	held, wanted int64
	waiting      list.List
}

// Ticket is the place of a request in a queue. The zero ticket has none.
type Ticket[F comparable] struct {
	flow  *flow[F]
	cost  int64
	place *list.Element // nil once it holds its cost
	wake  func()
}

// Cost returns what the ticket was entered with, or 0.
func (t *Ticket[F]) Cost() int64 { return t.cost }

// New returns an empty queue.
func New[F comparable](cfg Config) *Queue[F] {
	q := &Queue[F]{}
	q.mu.Config, q.mu.flows = cfg, map[F]*flow[F]{}
	return q
}

// Enter reports whether the ticket holds its cost at once. Otherwise wake is called when it does, by the goroutine that has made room. In
// both cases the caller must call Leave.
// REQUIRES: t is zero, and cost is above 0.
func (q *Queue[F]) Enter(t *Ticket[F], id F, cost int64, wake func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	f := q.mu.flows[id]
	if f == nil {
		f = &flow[F]{id: id}
		q.mu.flows[id] = f
	}
	*t = Ticket[F]{flow: f, cost: cost, wake: wake}
	if f.waiting.Len() == 0 && q.hasRoomFor(f) {
		q.hold(t)
		return true
	}
	f.wanted += cost
	if t.place = f.waiting.PushBack(t); f.waiting.Len() == 1 {
		q.mu.backlogged = append(q.mu.backlogged, f)
	}
	return false
}

// REQUIRES: q.mu is held.
func (q *Queue[F]) hasRoomFor(f *flow[F]) bool {
	m := &q.mu
	return m.held < m.Capacity || f.held < m.Floor && m.held-m.Reserve < m.Capacity
}

// REQUIRES: q.mu is held.
func (q *Queue[F]) isWorthWaking(f *flow[F]) bool {
	m := &q.mu
	return f.held < m.Floor || m.Capacity-m.held >= min(f.held, m.Burst)
}

// REQUIRES: q.mu is held.
func (q *Queue[F]) hold(t *Ticket[F]) {
	t.flow.held += t.cost
	q.mu.held += t.cost
	q.mu.peak = max(q.mu.peak, q.mu.held)
}

// REQUIRES: q.mu is held, and t waits.
func (q *Queue[F]) unlink(t *Ticket[F]) {
	f := t.flow
	f.waiting.Remove(t.place)
	t.place, f.wanted = nil, f.wanted-t.cost
	if q.mu.backlogged = slices.DeleteFunc(q.mu.backlogged, func(o *flow[F]) bool { return o == f }); f.waiting.Len() > 0 {
		q.mu.backlogged = append(q.mu.backlogged, f)
	}
}

// Waits reports whether a ticket is still in line.
func (q *Queue[F]) Waits(t *Ticket[F]) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return t.place != nil
}

// Overdraw lets a ticket that waits hold its cost although there is no room.
func (q *Queue[F]) Overdraw(t *Ticket[F]) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.place != nil {
		q.unlink(t)
		q.hold(t)
	}
}

// Leave gives up what a ticket holds, or its place in line. It does nothing for the zero ticket.
func (q *Queue[F]) Leave(t *Ticket[F]) {
	if t.flow == nil {
		return
	}
	q.mu.Lock()
	f := t.flow
	if t.place != nil {
		q.unlink(t)
	} else {
		f.held, q.mu.held = f.held-t.cost, q.mu.held-t.cost
	}
	if *t = (Ticket[F]{}); f.held == 0 && f.waiting.Len() == 0 {
		delete(q.mu.flows, f.id)
	}
	q.dispatchAndUnlock()
}

// SetCapacity changes Config.Capacity.
func (q *Queue[F]) SetCapacity(capacity int64) {
	q.mu.Lock()
	q.mu.Capacity = capacity
	q.dispatchAndUnlock()
}

func (q *Queue[F]) dispatchAndUnlock() {
	wakes := make([]func(), 0, 4)
	for len(q.mu.backlogged) > 0 {
		f := slices.MinFunc(q.mu.backlogged, func(a, b *flow[F]) int { return int(a.held - b.held) })
		if !q.hasRoomFor(f) || len(wakes) == 0 && !q.isWorthWaking(f) {
			break
		}
		t := f.waiting.Front().Value.(*Ticket[F])
		q.unlink(t)
		q.hold(t)
		wakes = append(wakes, t.wake)
	}
	q.mu.Unlock()
	for _, wake := range wakes {
		wake()
	}
}

// Held returns what a flow holds, and what it waits for.
func (q *Queue[F]) Held(id F) (held, wanted int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if f := q.mu.flows[id]; f != nil {
		return f.held, f.wanted
	}
	return 0, 0
}

// TakePeak returns the most that all flows have held since its last call.
func (q *Queue[F]) TakePeak() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	peak := q.mu.peak
	q.mu.peak = q.mu.held
	return peak
}

// Acquire is Enter for a caller that can block. It reports whether the ticket holds its cost; if cancel is closed before, it has left.
func (q *Queue[F]) Acquire(t *Ticket[F], id F, cost int64, cancel <-chan struct{}) bool {
	turn := make(chan struct{})
	if q.Enter(t, id, cost, func() { close(turn) }) {
		return true
	}
	select {
	case <-turn:
		return true
	case <-cancel:
		q.Leave(t)
		return false
	}
}
