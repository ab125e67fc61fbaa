package storage

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// outputRate is how many bytes a second flushes or compactions may write: least, and perByte for each that writers add.
type outputRate struct{ least, perByte float64 }

// Both are more than writers usually need. Where they are not, the work becomes urgent.
var (
	flushRate      = outputRate{least: 16 << 20, perByte: 2}
	compactionRate = outputRate{least: 12 << 20, perByte: 10}
)

const (
	// leastRest and mostRest bound a pause. After each, the work may have become urgent.
	leastRest = 2 * time.Millisecond
	mostRest  = 50 * time.Millisecond
	// readsLast is for how long a read counts.
	readsLast = time.Second
	// demandPeriod is over how long the rate of writers is measured, at least.
	demandPeriod = 250 * time.Millisecond
)

// outputPacer spreads out the flushes or compactions for which no writer waits, while the store is read. At full speed, each takes a core
// and the disk for a tenth of a second, at the same moment on all replicas, and most slow gets are those that meet one. And a load leaves
// hundreds of megabytes to compact, by which the gets that follow gain little: the pacer of writes has kept the levels few.
type outputPacer struct {
	mu struct {
		sync.Mutex
		// next is when the output so far is paid for.
		next time.Time
		// reads had last risen at readAt.
		reads  uint64
		readAt time.Time
		// writeRate is in bytes a second, for the period that has ended at writtenAt, with writtenBytes.
		writeRate    float64
		writtenBytes uint64
		writtenAt    time.Time
	}
}

// outputDemand is what the rate of flushes and compactions depends on.
type outputDemand struct {
	// reads and writtenBytes count from the start of the store.
	reads, writtenBytes uint64
	urgent              bool
}

// rest returns how long a flush or compaction pauses before it writes some bytes.
func (p *outputPacer) rest(bytes int, rate outputRate, d outputDemand, now time.Time) time.Duration {
	m := &p.mu
	m.Lock()
	defer m.Unlock()
	if d.reads != m.reads {
		m.reads, m.readAt = d.reads, now
	}
	if since := now.Sub(m.writtenAt); since >= demandPeriod {
		m.writeRate, m.writtenBytes, m.writtenAt = float64(d.writtenBytes-m.writtenBytes)/since.Seconds(), d.writtenBytes, now
	}
	if d.urgent || now.Sub(m.readAt) >= readsLast {
		m.next = now
		return 0
	}
	if rest := advance(&m.next, now, bytes, rate.least+rate.perByte*m.writeRate); rest >= leastRest {
		return min(rest, mostRest)
	}
	return 0
}

// pacedFile is the output of a flush or compaction.
type pacedFile struct {
	vfs.File
	store *Store
	pacer *outputPacer
	rate  outputRate
}

func (f pacedFile) Write(b []byte) (int, error) {
	s := f.store
	cached, stored := s.Reads()
	awaited := s.awaited.signal()
	urgent := chans.IsClosed(awaited) || s.closing.Err() != nil || s.Disk.Short()
	if rest := f.pacer.rest(len(b), f.rate, outputDemand{cached + stored, s.Disk.pacer.demand(), urgent}, time.Now()); rest > 0 {
		select {
		case <-time.After(rest):
		case <-awaited:
		case <-s.closing.Done():
		}
	}
	return f.File.Write(b)
}

// waiters counts those who wait for a flush or compaction. They may hold latches, so they also end a rest that has begun.
type waiters struct {
	mu struct {
		sync.Mutex
		count int
		// some is closed while count is above 0.
		some chan struct{}
	}
}

func (w *waiters) add(n int) {
	m := &w.mu
	m.Lock()
	defer m.Unlock()
	if m.count += n; m.count == 0 || m.some == nil {
		m.some = make(chan struct{})
	}
	if m.count > 0 && !chans.IsClosed(m.some) {
		close(m.some)
	}
}

// signal returns a channel that is closed once somebody waits.
func (w *waiters) signal() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.mu.some == nil {
		w.mu.some = make(chan struct{})
	}
	return w.mu.some
}

// hurry keeps flushes and compactions from resting until its result is called.
func (e *engine) hurry() (done func()) {
	e.awaited.add(1)
	return func() { e.awaited.add(-1) }
}
