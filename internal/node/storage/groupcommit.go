package storage

import (
	"sync/atomic"
	"time"
)

const (
	// minGroupWrites is the number of writes below which syncs are not delayed: their callers may be waiting to make the next ones.
	minGroupWrites = 3
	// maxGroupCommitDelay bounds the delay on a slow disk.
	maxGroupCommitDelay = 5 * time.Millisecond
)

// groupCommit tunes Pebble's group commit: a sync costs as much for one commit as for many. If several wait for the log, the next sync is
// delayed for as long as the last one took, so that more commits share it. PostgreSQL's commit_delay does the same for a fixed time. It is
// safe for concurrent use.
type groupCommit struct {
	synced atomic.Int64 // how long the last sync took, in nanoseconds
	writes atomic.Int64 // since the last delay began
}

// delay returns how long the log waits after a sync.
func (p *groupCommit) delay() time.Duration {
	if p.writes.Swap(0) < minGroupWrites {
		return 0
	}
	return min(time.Duration(p.synced.Load()), maxGroupCommitDelay)
}

// add counts the writes of a commit. The rows of a partition travel with its head, whose proposer sends nothing more until that is on disk.
func (p *groupCommit) add(writes []Write) {
	n := int64(0)
	for i := range writes {
		if !writes[i].NoBallot {
			n++
		}
	}
	p.writes.Add(n)
}
