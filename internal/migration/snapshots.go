package migration

import (
	"fmt"
	"time"
)

// snapshotPacer keeps the follower from forking Redis again and again (rule 5). Each snapshot stalls Redis for a moment, and may double
// its memory. Some causes come back at once, such as a job that runs SWAPDB, or an output buffer that is too small.
type snapshotPacer struct {
	// recent counts the snapshots since the last calm time. endedAt is when the last one was loaded or given up.
	recent  int
	endedAt time.Time
	// inSession is set if the present session has made Redis take one.
	inSession bool
	// failures counts those in a row that have not arrived whole.
	failures int
}

const (
	// The second snapshot follows at once. The pauses before further ones double from the first to the longest.
	firstSnapshotPause   = 2 * time.Second
	longestSnapshotPause = 5 * time.Minute
	// calmTime without a snapshot ends the pauses.
	calmTime = 2 * longestSnapshotPause

	maxFailedSnapshots = 3
)

// began notes that a primary has begun a snapshot. Those of the shards of one session count as one.
func (p *snapshotPacer) began() {
	if p.inSession {
		return
	}
	if time.Since(p.endedAt) > calmTime {
		p.recent = 0
	}
	p.recent++
	p.inSession, p.endedAt = true, time.Now()
}

// ended notes how loading has ended, and returns the error, which is permanent if there were too many.
func (p *snapshotPacer) ended(err error) error {
	p.endedAt = time.Now()
	if err == nil {
		p.failures = 0
		return nil
	}
	p.failures++
	if p.failures < maxFailedSnapshots || !mayPass(err) {
		return err
	}
	return permanent{fmt.Errorf("%d snapshots of Redis in a row have failed, the last one because %v. Each one forks Redis, so no further one is requested: "+
		"look for the cause in the log of Redis, such as client-output-buffer-limit for replicas", p.failures, err)}
}

// pause returns how long the next session has to wait. needed is set if that is known to ask for a snapshot. Otherwise it asks for the
// commands after the checkpoint, but Redis may answer with a snapshot again if it has just done so.
func (p *snapshotPacer) pause(needed bool) time.Duration {
	likely := needed || p.inSession
	p.inSession = false
	if !likely || p.recent < 2 {
		return 0
	}
	return min(firstSnapshotPause<<min(p.recent-2, 16), longestSnapshotPause) - time.Since(p.endedAt)
}
