package storage

import (
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/slowness"
)

// Commits count for commitWindow: with less and less weight, then not at all.
const (
	commitWeight = 1.0 / 16
	commitWindow = time.Second
)

// delays is how long commits take.
type delays struct {
	mu struct {
		sync.Mutex
		mean time.Duration // moving, exponential
		last time.Time
	}
}

func (d *delays) note(took time.Duration, now time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if now.Sub(d.mu.last) > commitWindow {
		d.mu.mean = took
	}
	d.mu.mean += time.Duration(commitWeight * float64(took-d.mu.mean))
	d.mu.last = now
}

// CommitDelay returns how long commits have lately taken from Apply until they were on
// disk: a moving mean of about the last sixteen, 0 if the last second has had none.
func (d *Disk) CommitDelay() time.Duration {
	m := &d.delays.mu
	m.Lock()
	defer m.Unlock()
	if time.Since(m.last) > commitWindow {
		return 0
	}
	return m.mean
}

// syncing notes that a commit's sync begins.
func (e *engine) syncing(c *Commit) {
	e.inflight.Lock()
	defer e.inflight.Unlock()
	if _, ok := e.inflight.commits[c]; ok {
		e.inflight.commits[c] = time.Now()
	}
}

// OldestSync returns how long the oldest sync in progress has lasted, 0 if there is none:
// of commits, and of the sync marker. Commits that wait for flushes and compactions do not
// count, since a disk that is only slow still finishes its syncs. It never waits for the disk.
func (d *Disk) OldestSync() time.Duration {
	now := time.Now()
	oldest := now
	if began := d.marker.writing.Load(); began != nil {
		oldest = *began
	}
	d.inflight.Lock()
	defer d.inflight.Unlock()
	for _, began := range d.inflight.commits {
		if !began.IsZero() && began.Before(oldest) {
			oldest = began
		}
	}
	return now.Sub(oldest)
}

// SampleSyncs returns how long syncs have taken since the last call. It is for one caller, and never waits for the disk.
func (d *Disk) SampleSyncs() time.Duration {
	marker, log := d.marker.writes.Sample(), d.logSyncs.Sample()
	if d.CommitDelay() == 0 { // the log's last sync may be old, while probes keep the marker's recent
		log = 0
	}
	// A commit waits for the sync that is running, and then for its own. Its age also shows a write to the log that hangs.
	return max(marker, log, d.OldestSync()/2)
}

// SyncsSlowly reports whether the last sync of the log was slow.
func (d *Disk) SyncsSlowly() bool { return d.logSyncs.Last() >= slowness.Threshold }

// stalls is how long commits have waited for flushes or compactions.
type stalls struct {
	mu struct {
		sync.Mutex
		ended time.Duration // of all that have ended
		began time.Time     // of the present one, or zero
	}
}

func (s *stalls) begin(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.began = now
}

func (s *stalls) end(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.ended += now.Sub(s.mu.began)
	s.mu.began = time.Time{}
}

// Stalls returns for how long no commit has been let through now because flushes or compactions are
// behind, 0 if they are not, and for how long in all since the store was opened.
func (d *Disk) Stalls() (present, total time.Duration) {
	m := &d.stalls.mu
	m.Lock()
	defer m.Unlock()
	if !m.began.IsZero() {
		present = time.Since(m.began)
	}
	return present, m.ended + present
}
