package client

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// awaitClocks waits until the clocks of all nodes have passed the version of an earlier attempt. That version may be only on a node
// that has died. If it were later than what is written next, it would replace that write when the node returns.
func (c *Client) awaitClocks(ctx context.Context, req request) {
	if req.tries == nil || req.tries.UnsureAt.IsZero() {
		return
	}
	if ns := c.view.Load().topology.Namespace(req.namespace); ns == nil || !ns.Conditional {
		sleep(ctx, rpc.ClockMargin-time.Since(req.tries.UnsureAt))
	}
}

// Attempts lets several calls of Batch count as one: see OneBatch. Its zero value is ready for use.
type Attempts struct {
	tries clientopt.Tries
	// named identifies the operations if the namespace may be conditional. epoch is that of all attempts.
	named []*attempt
	epoch uint64
	// answered is set once a node has returned results, so that some operations may have succeeded.
	answered bool
}

// repeatAll marks all operations as repeats.
func (a *Attempts) repeatAll() {
	a.tries.Again = true
	for _, at := range a.named {
		if at != nil {
			at.again = true
		}
	}
}

// OneBatch is for a Batch that you send again, with the same operations, after it has failed. Give each call the same Attempts. The
// operations then take effect once, as within one call, and none replaces what was written after its first attempt.
func OneBatch(a *Attempts) CallOption { return func(c *callConfig) { c.Attempts = a } }

// nodeClock is the wall clock of a node, as far as the client has heard it.
type nodeClock struct {
	wallMillis int64
	heard      time.Time
}

// wall returns the least that the wall clock of the link's node shows, in milliseconds since 1970, or 0 if that is not known.
func (l *link) wall() int64 {
	clock := l.clock.Load()
	if clock == nil {
		return 0
	}
	return clock.wallMillis + time.Since(clock.heard).Milliseconds()
}
