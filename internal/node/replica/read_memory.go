package replica

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/kvasirdb/kvasir/internal/sys/memlimit"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

const (
	// maxReads bounds the reads of the store that run at once while their values are expected to be small.
	maxReads = 64
	// largeReadBytes is the size from which a value is large. maxLargeReadBytes bounds the large values that are being read.
	largeReadBytes    = 64 << 10
	maxLargeReadBytes = 16 << 20
	// largeFor is for how long after a large value the next reads of its namespace are expected to find one, too.
	largeFor = 10 * time.Second
)

// readMemory bounds the memory of the reads that the caches cannot answer. Each has a goroutine, and the size of a value is only known once
// it is in memory. A thousand reads of one large value would all load it before the first reply is counted. So reads are expected to be as
// large as the recent ones of their namespace, and wait accordingly. Those of other namespaces do not wait with them.
type readMemory struct {
	reads, largeBytes *semaphore.Weighted
	// recent has a large value for each group of namespaces, or nil.
	recent [64]atomic.Pointer[largeRead]
}

type largeRead struct {
	bytes int64
	at    time.Time
}

func newReadMemory() *readMemory {
	return &readMemory{reads: semaphore.NewWeighted(maxReads), largeBytes: semaphore.NewWeighted(maxLargeReadBytes)}
}

func (m *readMemory) recentOf(namespace uint32) *atomic.Pointer[largeRead] {
	return &m.recent[namespace%uint32(len(m.recent))]
}

// expected returns the size that a read is expected to have, or 0 if that is small.
func (m *readMemory) expected(namespace uint32) int64 {
	if last := m.recentOf(namespace).Load(); last != nil && time.Since(last.at) < largeFor {
		return last.bytes
	}
	return 0
}

// readPermit is what a read holds while it runs. The zero value holds nothing.
type readPermit struct {
	of     *semaphore.Weighted
	weight int64
}

// enter waits until a read may run. leave must follow, unless it fails.
func (m *readMemory) enter(ctx context.Context, op *replicav1.Read) (readPermit, error) {
	for {
		expected := m.expected(op.GetNamespace())
		permit := readPermit{m.largeBytes, min(expected, maxLargeReadBytes)}
		if expected == 0 && op.GetBallotTime() != 0 { // promises wait for a sync, which as many as possible have to share
			return readPermit{}, nil
		}
		if expected == 0 {
			permit = readPermit{m.reads, 1}
		}
		if err := permit.of.Acquire(ctx, permit.weight); err != nil {
			return readPermit{}, err
		}
		if m.expected(op.GetNamespace()) <= 2*expected {
			memlimit.Await(int(expected))
			return permit, nil
		}
		permit.leave() // a much larger value has come during the wait
	}
}

// note notes the size of what a read has loaded, or of what is being written.
func (m *readMemory) note(namespace uint32, size int) {
	if bytes := int64(size); bytes >= largeReadBytes && 2*bytes > m.expected(namespace) {
		m.recentOf(namespace).Store(&largeRead{bytes, time.Now()})
	}
}

func (p readPermit) leave() {
	if p.of != nil {
		p.of.Release(p.weight)
	}
}

// serveRead answers a read that the caches could not answer.
func (f *frame) serveRead(ctx context.Context, c *replicav1.Call, op *replicav1.Read) {
	permit, err := f.readMemory.enter(ctx, op)
	if err != nil {
		f.answer(c, nil, err)
		return
	}
	reply, err := f.read(c, op)
	f.readMemory.note(op.GetNamespace(), len(reply.GetRead().GetRecord())+len(reply.GetRead().GetRows().GetRows()))
	permit.leave()
	f.answer(c, reply, err)
}
