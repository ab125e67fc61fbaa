package storage

import (
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// compactedPerByte is how many bytes compactions may write for each that writers add: more than they need.
	compactedPerByte = 50
	// leastCompactionRate is how many bytes a second they may write in addition, and compactionBurst how many they may save up.
	leastCompactionRate = 12 << 20
	compactionBurst     = 32 << 20
	// leastRest and mostRest bound a pause. After each, a compaction may have become urgent.
	leastRest = 5 * time.Millisecond
	mostRest  = 50 * time.Millisecond
	// readsLast is for how long a read counts.
	readsLast = time.Second
)

// compactionPacer is a token bucket that slows down the compactions for which no writer waits, while the store is read. A load leaves hundreds
// of megabytes to compact. At full speed, that would take half of the machine from the gets that follow, although they gain little by it:
// the pacer of writes has kept the levels few.
type compactionPacer struct {
	mu struct {
		sync.Mutex
		// debt is how many bytes were compacted and not paid for, as of at.
		debt float64
		at   time.Time
		// last is the demand as of at, and readAt when its reads had last risen.
		last   compactionDemand
		readAt time.Time
	}
}

// compactionDemand is what the rate of compactions depends on.
type compactionDemand struct {
	// reads and writtenBytes count from the start of the store.
	reads, writtenBytes uint64
	urgent              bool
}

// rest returns how long a compaction pauses before it writes some bytes.
func (p *compactionPacer) rest(bytes int, d compactionDemand, now time.Time) time.Duration {
	m := &p.mu
	m.Lock()
	defer m.Unlock()
	if d.reads != m.last.reads {
		m.readAt = now
	}
	paid := now.Sub(m.at).Seconds()*leastCompactionRate + float64(d.writtenBytes-m.last.writtenBytes)*compactedPerByte
	m.debt, m.at, m.last = min(max(m.debt-paid, 0)+float64(bytes), 2*compactionBurst), now, d // large blocks are not paid in full
	if d.urgent || now.Sub(m.readAt) >= readsLast {
		m.debt = 0
	}
	if rest := time.Duration((m.debt - compactionBurst) / leastCompactionRate * float64(time.Second)); rest >= leastRest {
		return min(rest, mostRest)
	}
	return 0
}

// pacedFile is the output of a compaction.
type pacedFile struct {
	vfs.File
	store *Store
}

func (f pacedFile) Write(b []byte) (int, error) {
	s := f.store
	cached, stored := s.Reads()
	written, behind := s.Disk.pacer.demand()
	awaited := len(s.compacting) > 0 || s.closing.Err() != nil
	time.Sleep(s.compactionPacer.rest(len(b), compactionDemand{cached + stored, written, behind || awaited || s.Disk.Short()}, time.Now()))
	return f.File.Write(b)
}
