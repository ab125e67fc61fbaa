package node

import (
	"log/slog"
	"sync/atomic"
	"time"
)

// contact tells people since when a node has heard from no orchestrator. Until then it knows all changes of users and
// rights.
type contact struct {
	// heard is when an orchestrator last sent something, in nanoseconds since 1970.
	heard atomic.Int64
	// lost is set once the log says that contact is lost. Only Notice uses it.
	lost bool
}

// silenceNotice is how long the orchestrators may be silent before the log says so. They send something every 2 s.
const silenceNotice = 10 * time.Second

// Notice logs that contact is lost, and that it is back.
func (c *contact) Notice(now time.Time, logger *slog.Logger) {
	heard := time.Unix(0, c.heard.Load())
	switch silent := now.Sub(heard) >= silenceNotice; {
	case silent && !c.lost:
		logger.Warn("no orchestrator answers: this node continues with the rights that it knew then", "since", heard.UTC().Format(time.RFC3339))
	case !silent && c.lost:
		logger.Info("orchestrators can be reached again: this node knows the present rights")
	default:
		return
	}
	c.lost = !c.lost
}
