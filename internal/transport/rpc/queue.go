package rpc

import (
	"runtime"
	"slices"
	"sync"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Limits of one frame. The first item is always taken.
const (
	maxFrameItems = 256
	maxFrameBytes = 1 << 20
)

// queue collects items for one sender. The next frame grows while the sender is busy with a frame. That
// is all the batching there is, so it needs no timer.
type queue[T any] struct {
	mu struct {
		sync.Mutex
		items  []T
		closed bool
	}
	// wake holds a token when there may be items.
	wake chan struct{}
}

func newQueue[T any]() *queue[T] { return &queue[T]{wake: make(chan struct{}, 1)} }

// push appends an item and wakes the sender. It returns false when the queue is closed. The callers
// bound the length of the queue, since they know how much is outstanding in total.
func (q *queue[T]) push(item T) bool {
	first, ok := q.add(item)
	if first {
		chans.Signal(q.wake)
	}
	return ok
}

// add is push for a caller that sends the item itself or wakes the sender. first reports whether the
// queue was empty.
func (q *queue[T]) add(item T) (first, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.closed {
		return false, false
	}
	q.mu.items = append(q.mu.items, item)
	return len(q.mu.items) == 1, true
}

func (q *queue[T]) empty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.mu.items) == 0
}

// sendLock is held while a frame is sent, which may take long. It is a channel and no mutex because the
// clock of the simulation stands still while a goroutine waits for a mutex.
type sendLock chan struct{}

func newSendLock() sendLock { return make(sendLock, 1) }

func (l sendLock) lock()   { l <- struct{}{} }
func (l sendLock) unlock() { <-l }

func (l sendLock) tryLock() bool {
	select {
	case l <- struct{}{}:
		return true
	default:
		return false
	}
}

// take removes up to one frame of items. It returns nil when the queue is empty.
func (q *queue[T]) take(size func(T) int) []T {
	// Goroutines that are about to push run first. Under load that multiplies the items of a frame, and
	// it costs nothing when there are no such goroutines.
	runtime.Gosched()
	q.mu.Lock()
	defer q.mu.Unlock()
	n, bytes := 0, 0
	for n < len(q.mu.items) && n < maxFrameItems {
		bytes += size(q.mu.items[n])
		if n > 0 && bytes > maxFrameBytes {
			break
		}
		n++
	}
	frame := q.mu.items[:n:n]
	if rest := q.mu.items[n:]; len(rest) > 0 {
		frame = slices.Clone(frame)
		clear(q.mu.items[:n]) // the rest shares their array, and would keep them in memory
		q.mu.items = rest
		chans.Signal(q.wake)
	} else {
		q.mu.items = nil
	}
	return frame
}

// close makes the queue refuse further items, and returns those that are left.
func (q *queue[T]) close() []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.mu.closed = true
	rest := q.mu.items
	q.mu.items = nil
	return rest
}
