package coordinator

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file notes where the time of a request goes, for the slow log.

// spend counts the time of a function for a cause.
func (r *run) spend(cause slowlog.Cause, f func()) {
	began := time.Now()
	f()
	r.spent.Of[cause] += time.Since(began)
}

// awaitOwnDisk is block for a function that waits for the disk of this node.
func (r *run) awaitOwnDisk(f func(context.Context) error) error {
	began := time.Now()
	err := r.block(f)
	waited := time.Since(began)
	r.spent.AddReplica(r.c.cfg.Self, waited, waited)
	return err
}

// times returns where the time of a change has gone since it was submitted. What no round has accounted for, it has waited in the queue.
func (c *keyChange) times() slowlog.Times {
	t := c.spent
	if !c.blockedAt.IsZero() {
		t.Of[slowlog.Lock] += time.Since(c.blockedAt)
	}
	if !c.submittedAt.IsZero() {
		t.Of[slowlog.Key] += max(time.Since(c.submittedAt)-t.Sum(), 0)
	}
	return t
}

// chargeChanges passes the times of a round on to its changes.
func (r *proposer) chargeChanges() {
	for _, c := range r.changes {
		c.spent.Add(&r.spent)
	}
	r.spent = slowlog.Times{}
}
