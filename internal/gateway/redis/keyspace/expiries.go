package keyspace

import (
	"container/heap"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// expiry is a write whose value expires.
type expiry struct {
	key     string
	version client.Version
	// at is when the value expires, and due when the key is to be read.
	at, due time.Time
	// index is the position in the queue, or -1 while the key is being read.
	index int
	// overwritten is set once a read has found another version.
	overwritten bool
	// byFields is set if the value is a hash that ends with its last field.
	byFields bool
}

// expiryBytes is the memory that an expiry takes besides its key.
const expiryBytes = 192

// expiries are the values that expire soonest, as many as there is room for.
type expiries struct {
	of    map[string]*expiry
	queue queue
	bytes int
	// horizon is the earliest expiry for which there was no room, or zero. Later ones are not kept.
	horizon time.Time
}

func newExpiries() *expiries { return &expiries{of: map[string]*expiry{}} }

// note notes a write, unless it or a later one is known. at is zero if it leaves no value that expires.
func (x *expiries) note(key []byte, version client.Version, at time.Time, roomBytes int) {
	if old := x.of[string(key)]; old != nil {
		if order := old.version.Compare(version); order > 0 || order == 0 && old.at.Equal(at) {
			return
		}
		x.remove(old)
	}
	if at.IsZero() || !x.horizon.IsZero() && at.After(x.horizon) {
		return
	}
	e := &expiry{key: string(key), version: version, at: at}
	x.of[e.key], x.bytes = e, x.bytes+len(key)+expiryBytes
	x.putBack(e, at)
	x.trim(roomBytes)
}

// trim drops the latest expiries if there are too many. It frees a quarter of the room, so that it seldom has to sort.
func (x *expiries) trim(roomBytes int) {
	if x.bytes <= roomBytes {
		return
	}
	latest := slices.SortedFunc(slices.Values(x.queue), func(a, b *expiry) int { return b.at.Compare(a.at) })
	for _, e := range latest {
		if x.bytes <= roomBytes/4*3 {
			return
		}
		x.remove(e)
		x.horizon = e.at
	}
}

func (x *expiries) remove(e *expiry) {
	if e.index >= 0 {
		heap.Remove(&x.queue, e.index)
	}
	delete(x.of, e.key)
	x.bytes -= len(e.key) + expiryBytes
}

// takeDue takes up to n expiries out of the queue whose time has come. Each must be removed or put back.
func (x *expiries) takeDue(now time.Time, n int) (due []*expiry) {
	for len(due) < n && len(x.queue) > 0 && x.queue[0].due.Before(now) {
		due = append(due, heap.Pop(&x.queue).(*expiry))
	}
	return due
}

func (x *expiries) putBack(e *expiry, due time.Time) {
	e.due = due
	heap.Push(&x.queue, e)
}

// queue is a heap with the expiry that is due next at its top.
type queue []*expiry

func (q queue) Len() int           { return len(q) }
func (q queue) Less(i, j int) bool { return q[i].due.Before(q[j].due) }

func (q queue) Swap(i, j int) {
	q[i], q[j] = q[j], q[i]
	q[i].index, q[j].index = i, j
}

func (q *queue) Push(e any) {
	e.(*expiry).index = len(*q)
	*q = append(*q, e.(*expiry))
}

func (q *queue) Pop() any {
	last := len(*q) - 1
	e := (*q)[last]
	e.index, *q = -1, slices.Delete(*q, last, last+1)
	return e
}
