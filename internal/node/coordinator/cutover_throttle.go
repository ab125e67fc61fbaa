package coordinator

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file delays the writes of clients while the copier of their namespace catches up (rule 19 of internal/control/cutover/DESIGN.md). A
// write that waits does not count as served yet, or a hold would have to wait for it.

// throttlePoll is how often a write that waits looks whether the rate has changed.
const throttlePoll = 250 * time.Millisecond

// AwaitThrottle returns when a write of the Redis port has its turn, however long that takes: Redis clients do not repeat what is refused.
// The port calls it before a transaction reads, since a wait before the commit would only bring conflicts. It fails if ctx ends.
func (c *Coordinator) AwaitThrottle(ctx context.Context, namespace uint32, keys, sizeBytes int) error {
	throttle := &c.cfg.Usage.Of(namespace).Throttle
	turn, _ := throttle.Join(fairshare.Cost(keys, sizeBytes), usage.Forever)
	for left := throttle.Left(turn); left > 0; left = throttle.Left(turn) {
		if !chans.Await(ctx, time.After(min(left, throttlePoll))) {
			return ctx.Err()
		}
	}
	return nil
}

// awaitThrottle is AwaitThrottle for other writes. These have a deadline, and are refused if their turn is too far off.
func (a *admission) awaitThrottle(ns *topology.Namespace, startBy time.Time) error {
	if a.op != opPut || a.keys == 0 || a.throttled || ns == nil || !ns.Feed.On() {
		return nil
	}
	r, c := a.run, a.run.c
	throttle := &c.cfg.Usage.Of(ns.ID).Throttle
	if !throttle.IsSet() {
		return nil
	}
	turn, ok := throttle.Join(fairshare.Cost(a.keys, a.bytes), time.Until(a.patience(startBy)))
	if !ok {
		return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonRateLimited,
			"namespace %s is being converted, and takes fewer writes until its copy has caught up: nothing was written; try again, or see kvctl operation ls",
			ns.Name).With("namespace", ns.Name).RetryIn(throttlePoll)
	}
	c.limited.Add(1)
	defer c.limited.Add(-1)
	r.spend(slowlog.Cutover, func() { r.sleep(throttle.Left(turn)) })
	return nil
}
