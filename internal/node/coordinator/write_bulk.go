package coordinator

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

const (
	// flowControlBytes is how many bytes of writes may be under way before those of a load wait for all replicas.
	flowControlBytes = 2 << 20
	// maxStragglerWait bounds that wait.
	maxStragglerWait = 2 * time.Second
	// A batch is part of a load if it has bulkOperations or bulkBytes. Smaller ones never wait for more than their quorums.
	bulkOperations = 100
	bulkBytes      = 128 << 10
)

// awaitStragglers is flow control for bulk writes. A load that only waits for quorums runs at the rate of the second fastest replica. The
// writes for the slowest one pile up in memory, and then become hints, which cost all nodes more than the writes themselves. So while much
// is under way, the answer to a batch is delayed until all live replicas have replied, except slow ones. What they reply does not change it.
func (c *Coordinator) awaitStragglers(parts []*batchPart, deadline time.Time) {
	until := time.Now().Add(min(maxStragglerWait, time.Until(deadline)/2))
	for _, p := range parts {
		if p.err == nil {
			p.last().awaitStragglers(until)
		}
	}
}

func (w *replicatedWrite) awaitStragglers(until time.Time) {
	for w.c.writing.Load() > flowControlBytes && w.awaitsQuickReplica() && w.run.err() == nil && time.Now().Before(until) {
		w.run.wait(until)
	}
}

const (
	// bulkWindowBytes is how much of a load is replicated at a time while the node is read, for each of its cores.
	bulkWindowBytes = 128 << 10
	// nearDelay is the base delay above which the window grows in proportion, and baseMemory for how long the least delay counts as that.
	nearDelay  = 5 * time.Millisecond
	baseMemory = time.Minute
	// maxWindowWait bounds how long a batch waits for its turn, and maxWindowQueueBytes how much waits.
	maxWindowWait       = time.Second
	maxWindowQueueBytes = 16 << 20
	// readsLast is for how long a read counts.
	readsLast = time.Second
)

// bulkWindow keeps a load from filling the queues that gets pass, too: those of processors, links and disks. While the node is read, only
// a few batches are replicated at a time. As in LEDBAT (RFC 6817), what a batch takes beyond the least that any has taken counts as
// queueing, and its room stays unused for as long again. The window refuses no batch. But as after any delay, one that then
// meets a newer epoch may be too late for new versions (Limits.StartBy).
type bulkWindow struct {
	bytes  int64
	room   *semaphore.Weighted
	queued atomic.Int64
	made   time.Time
	// reads returns how many the node's replica has served.
	reads func() uint64
	mu    struct {
		sync.Mutex
		// reads is the last count, and readAt when it had last risen.
		reads  uint64
		readAt time.Time
		least  rpc.Least
		base   time.Duration
	}
}

func newBulkWindow(cores int, reads func() uint64) *bulkWindow {
	bytes := int64(cores) * bulkWindowBytes
	w := &bulkWindow{bytes: bytes, room: semaphore.NewWeighted(bytes), made: time.Now(), reads: reads}
	w.mu.least = rpc.NewLeast(0, baseMemory)
	return w
}

// weight returns how much room a batch takes, 0 if the node is not read.
func (w *bulkWindow) weight(bytes int64) int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	if reads := w.reads(); reads != w.mu.reads {
		w.mu.reads, w.mu.readAt = reads, time.Now()
	}
	if time.Since(w.mu.readAt) >= readsLast {
		return 0
	}
	return min(bytes*int64(nearDelay)/int64(max(w.mu.base, nearDelay)), w.bytes)
}

// queueing notes how long a batch has taken, and returns the part of that above the base delay.
func (w *bulkWindow) queueing(took time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.base = w.mu.least.Note(time.Since(w.made), took)
	return took - w.mu.base
}

// enter waits for the turn of a batch. The caller must call leave.
func (w *bulkWindow) enter(ctx context.Context, bytes int64, deadline time.Time) (leave func()) {
	defer w.queued.Add(-bytes)
	weight := w.weight(bytes)
	if w.queued.Add(bytes) > maxWindowQueueBytes || weight == 0 {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, min(maxWindowWait, time.Until(deadline)/4))
	defer cancel()
	if w.room.Acquire(ctx, weight) != nil {
		return func() {}
	}
	began := time.Now()
	return func() {
		time.AfterFunc(min(w.queueing(time.Since(began)), maxWindowWait), func() { w.room.Release(weight) })
	}
}
