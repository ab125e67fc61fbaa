// Package latency measures how long operations take, including those that never end. It does not judge the results.
package latency

import (
	"slices"
	"sync"
	"time"
)

// Meter measures operations of one kind, of which few run at once. Its zero value is ready for use, and it is safe for concurrent use.
type Meter struct {
	mu struct {
		sync.Mutex
		// running has when each operation began that has not ended.
		running []time.Time
		// sum and count are of the operations that have ended since the last sample.
		sum   time.Duration
		count int
		// last is how long the last operation has taken.
		last time.Duration
	}
}

// Begin notes that an operation begins. Its result is for End.
func (m *Meter) Begin() (began time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	began = time.Now()
	m.mu.running = append(m.mu.running, began)
	return began
}

// End notes that an operation has ended, and returns how long it has taken.
func (m *Meter) End(began time.Time) time.Duration {
	took := time.Since(began)
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.Index(m.mu.running, began)
	m.mu.running = slices.Delete(m.mu.running, i, i+1)
	m.mu.sum += took
	m.mu.count++
	m.mu.last = took
	return took
}

// Last returns how long the last operation has taken.
func (m *Meter) Last() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.last
}

// Sample returns the mean duration of the operations that have ended since the last sample, or that of the last operation if none has. If an
// operation has been running for longer than that, Sample returns its age.
func (m *Meter) Sample() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	sample := m.mu.last
	if m.mu.count > 0 {
		sample = m.mu.sum / time.Duration(m.mu.count)
	}
	m.mu.sum, m.mu.count = 0, 0
	if len(m.mu.running) > 0 {
		sample = max(sample, time.Since(m.mu.running[0]))
	}
	return sample
}
