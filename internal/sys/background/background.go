// Package background makes long computations, such as compactions and scans, give way to requests.
//
// A goroutine keeps its processor for 10 ms, and a thread its core for several. A request passes a handful of both, so beside a computation
// it would wait that long several times. So a process has a Go processor for each such task, and the task offers its core to other threads
// at short intervals. That costs no time while cores are idle, and unlike a lower priority, never leaves a lock with a thread that starves.
package background

import (
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

const (
	// timeSlice is how long a task works before it yields.
	timeSlice = 200 * time.Microsecond
	// countedAfter is how long a task works before it is counted. With a second processor, all requests cost up to a third more.
	countedAfter = 4 * time.Millisecond
	// clockBytes is after how many bytes a task reads the clock, and stepBytes what each step counts besides its own.
	clockBytes = 16 << 10
	stepBytes  = 256
)

// Tasks counts the long computations of a process. It is safe for concurrent use. A nil one counts nothing.
type Tasks struct {
	running, peak atomic.Int64
	rose          chan struct{}
}

// NewTasks returns a count of 0.
func NewTasks() *Tasks { return &Tasks{rose: make(chan struct{}, 1)} }

// Add changes the count, for a computation that cannot be divided into steps.
func (t *Tasks) Add(n int) {
	if t == nil {
		return
	}
	for running := t.running.Add(int64(n)); ; {
		peak := t.peak.Load()
		if running <= peak {
			return
		}
		if t.peak.CompareAndSwap(peak, running) {
			chans.Signal(t.rose)
		}
	}
}

// Running returns the count.
func (t *Tasks) Running() int { return int(t.running.Load()) }

// TakePeak returns the highest count since its last call.
func (t *Tasks) TakePeak() int { return int(t.peak.Swap(t.running.Load())) }

// Rose is signalled when the count exceeds the highest one since TakePeak.
func (t *Tasks) Rose() <-chan struct{} { return t.rose }

// Task is a computation that may turn out to be long. One goroutine at a time may use it.
type Task struct {
	tasks   *Tasks
	counted bool
	worked  time.Duration
	// bytes were handled since the clock was read.
	bytes   int
	resumed time.Time
}

// Begin returns a task. End must be called.
func (t *Tasks) Begin() Task { return Task{tasks: t, resumed: time.Now()} }

// Step notes that the task has handled some bytes, and yields at the end of a time slice. The caller should hold no lock that requests need.
func (t *Task) Step(bytes int) {
	if t.bytes += bytes + stepBytes; t.bytes < clockBytes {
		return
	}
	t.bytes = 0
	slice := time.Since(t.resumed)
	if slice < timeSlice {
		return
	}
	if t.worked += slice; t.worked >= countedAfter && !t.counted {
		t.counted = true
		t.tasks.Add(1)
	}
	yieldThread() // the system makes the thread pay for this, so the task must not move on to others, as it would after runtime.Gosched
	t.resumed = time.Now()
}

// End ends the task. Further calls do nothing.
func (t *Task) End() {
	if t.counted {
		t.counted = false
		t.tasks.Add(-1)
	}
}
