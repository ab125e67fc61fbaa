package storage

import (
	"sync/atomic"
	"time"
)

const (
	// minGroupWrites are synced without a rest: the callers that made them may be waiting to make the next.
	minGroupWrites = 3
	// maxGroupCommitDelay bounds the rest on a disk that is slow.
	maxGroupCommitDelay = 5 * time.Millisecond
)

// groupCommit has commits share syncs, since a sync costs as much for one commit as for many. If several
// wait for the log, it rests after a sync for as long as that took, so that more gather for the next.
// PostgreSQL's commit_delay does the same for a fixed time. It is safe for concurrent use.
type groupCommit struct {
	synced atomic.Int64 // how long the last sync took, in nanoseconds
	writes atomic.Int64 // since the last rest began
}

// delay returns how long the log is to rest after a sync.
func (p *groupCommit) delay() time.Duration {
	if p.writes.Swap(0) < minGroupWrites {
		return 0
	}
	return min(time.Duration(p.synced.Load()), maxGroupCommitDelay)
}
