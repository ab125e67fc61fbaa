package feed

import (
	"cmp"
	"container/heap"
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// deadline is the place of an expiry among all others. It has the key, since more values may expire in one millisecond than fit in memory.
type deadline struct {
	millis int64
	key    string
}

var noDeadline = deadline{millis: math.MaxInt64}

// deadlineAfter returns the first deadline that is later than a timestamp.
func deadlineAfter(t hlc.Timestamp) deadline { return deadline{millis: t.Millis() + 1} }

func (d deadline) compare(o deadline) int {
	return cmp.Or(cmp.Compare(d.millis, o.millis), cmp.Compare(d.key, o.key))
}

func (d deadline) before(o deadline) bool { return d.compare(o) < 0 }

func earlier(a, b deadline) deadline {
	if a.before(b) {
		return a
	}
	return b
}

// time returns the timestamp of the deadline.
func (d deadline) time() hlc.Timestamp { return hlc.At(d.millis) }

// expiry is a value that expires, unless a write of its key comes first.
type expiry struct {
	deadline
	vnode     uint32
	version   record.Version
	byMembers bool
	// doubtful says that the value may never have been the record of its key, or may have been replaced in time (rule 24).
	doubtful bool
	// confirmed says that the value was the record of its key when the watch learned of it. Only later changes can make it doubtful.
	confirmed bool
	// votes are the slots in which a search has found it.
	votes quorum.Set
	// index is its place in the heap, and next another expiry of the same key.
	index int
	next  *expiry
}

func (e *expiry) sizeBytes() int { return 192 + len(e.key) }

// expiryQueue has the expiries that come soonest, as many as there is room for. It does no I/O.
type expiryQueue struct {
	byKey map[string]*expiry
	heap  expiryHeap
	bytes int
	// Only expiries in [from, limit) are kept. limit falls when room is short.
	from, limit deadline
	roomBytes   func() int
}

func newExpiryQueue(from deadline, roomBytes func() int) *expiryQueue {
	return &expiryQueue{byKey: map[string]*expiry{}, from: from, limit: noDeadline, roomBytes: roomBytes}
}

// add adds an expiry. If it is known, the two are merged.
func (q *expiryQueue) add(e *expiry) {
	if e.before(q.from) || !e.before(q.limit) {
		return
	}
	for known := q.byKey[e.key]; known != nil; known = known.next {
		if known.millis == e.millis && known.version == e.version {
			known.votes |= e.votes
			known.doubtful = known.doubtful && e.doubtful
			known.confirmed = known.confirmed || e.confirmed
			return
		}
	}
	e.next, q.byKey[e.key] = q.byKey[e.key], e
	heap.Push(&q.heap, e)
	q.bytes += e.sizeBytes()
	q.trim()
}

// trim drops the latest expiries if there are too many. It frees a quarter of the room, so that it seldom has to sort.
func (q *expiryQueue) trim() {
	room := q.roomBytes()
	if q.bytes <= room {
		return
	}
	first := q.heap[0].deadline
	for _, e := range slices.SortedFunc(slices.Values(q.heap), func(a, b *expiry) int { return b.compare(a.deadline) }) {
		if e.deadline == first || (q.bytes <= room/4*3 && e.before(q.limit)) {
			return
		}
		q.remove(e)
		q.limit = earlier(q.limit, e.deadline)
	}
}

func (q *expiryQueue) remove(e *expiry) {
	heap.Remove(&q.heap, e.index)
	q.bytes -= e.sizeBytes()
	switch other := q.byKey[e.key]; {
	case other != e:
		for other.next != e {
			other = other.next
		}
		other.next = e.next
	case e.next != nil:
		q.byKey[e.key] = e.next
	default:
		delete(q.byKey, e.key)
	}
}

// takeBefore removes the first expiry if that is before a deadline. Otherwise it returns nil.
func (q *expiryQueue) takeBefore(d deadline) *expiry {
	if len(q.heap) == 0 || !q.heap[0].before(d) {
		return nil
	}
	e := q.heap[0]
	q.remove(e)
	return e
}

// apply takes a change of the ordered stream into account. heads says whether its namespace has any.
func (q *expiryQueue) apply(c *change, heads bool) {
	if heads && partition.IsTombstonesKey(c.Key) {
		for _, e := range clearedBy(c, q.heap) {
			q.remove(e)
		}
	}
	if heads && partition.IsReserved(c.Key) {
		return
	}
	for e := q.byKey[string(c.Key)]; e != nil; e = e.next {
		switch {
		case !e.cancelledBy(c):
		case c.Late && c.version == e.version && c.averted == 0: // it may repeat the write that has preceded a change of the expiry
			e.doubtful = true
		default:
			q.remove(e)
		}
	}
	if c.expiresAt == 0 {
		return
	}
	// In a plain namespace, a change of an expiry may follow a write to which it loses.
	mayHaveLost := c.Late || c.version.Changed != 0
	q.add(&expiry{
		deadline: deadline{c.expiresAt, string(c.Key)}, vnode: c.vnode, version: c.version,
		byMembers: heads && partition.LifespanOf(c.Value).EndsByMembers(),
		doubtful:  mayHaveLost, confirmed: !mayHaveLost,
	})
}

// cancelledBy reports whether a change of the key replaces the value in time.
func (e *expiry) cancelledBy(c *change) bool {
	if c.averted != 0 {
		return c.averted == e.millis
	}
	if mutant.On("expiry-outlives-its-value") && c.expiresAt != 0 {
		return false
	}
	return c.at < e.time() && c.version.Compare(e.version) >= 0
}

// clearedBy returns the expiries that a change of range tombstones cancels.
func clearedBy(c *change, some []*expiry) (cleared []*expiry) {
	all := partition.DecodeRangeTombstones(c.Value)
	for _, e := range some {
		if e.vnode == c.vnode && e.cancelledBy(c) && all.At([]byte(e.key)) == all.Latest() {
			cleared = append(cleared, e)
		}
	}
	return cleared
}

// expiryHeap has the first expiry at its top.
type expiryHeap []*expiry

func (h expiryHeap) Len() int           { return len(h) }
func (h expiryHeap) Less(i, j int) bool { return h[i].before(h[j].deadline) }

func (h expiryHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *expiryHeap) Push(e any) {
	e.(*expiry).index = len(*h)
	*h = append(*h, e.(*expiry))
}

func (h *expiryHeap) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return e
}
