package coordinator

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file connects requests to package admission.

// admitted is a request that counts as being served from begin to end. It must not be copied in between.
type admitted struct {
	admission.Ticket
	run *run
	// lastWrite, which may stay nil, is set by the request before it ends.
	lastWrite *replicatedWrite
}

func admitting(d admission.Demand) admitted { return admitted{Ticket: admission.Ticket{Demand: d}} }

// begin admits the request of a client. Unless it fails, the caller must call end with the outcome.
func (a *admitted) begin(r *run, m message, limits Limits) error {
	a.Namespace, a.Arrived, a.StartBy = m.GetNamespace(), limits.Arrived, limits.StartBy
	r.spent.Of[slowlog.Processor] = limits.Waited
	if err := a.enter(r); err != nil {
		return err
	}
	err := r.c.catchUpWithClient(r, a.Kind, m)
	if err != nil {
		a.end(err)
	}
	return err
}

// enter is begin for a request whose demand is complete, and that brings no epoch or token.
func (a *admitted) enter(r *run) error {
	a.run = r
	ns, err := r.c.Admission.Admit(&a.Ticket, (*waiter)(r))
	if err != nil || ns == nil {
		return err
	}
	err = passFloor(r, ns)
	if err != nil {
		a.end(err)
	}
	return err
}

func (a *admitted) end(err error) {
	a.count(err)
	a.leave()
}

// count notes that the request has been answered. The figures of the node leave out its waits for a rate limit or in a hold, which more
// nodes would not shorten.
func (a *admitted) count(err error) {
	c, now := a.run.c, time.Now()
	took := now.Sub(a.Arrived)
	c.stats.record(a.Kind, now, took-a.run.spent.Of[slowlog.Rate]-a.run.spent.Of[slowlog.Cutover], err)
	c.metrics.observe(a.Kind, took, err)
	a.Charge(now, err)
}

// leave gives up what the request has held. The replicas that were not needed for the quorum still have its write in their queues, and the
// slowest one is where other namespaces wait longest. So its place in the window is kept until they have replied, too.
func (a *admitted) leave() {
	if w := a.lastWrite; w != nil && a.HasShare() {
		w.mu.Lock()
		if w.mu.Waiting > 0 {
			w.mu.ended = a.Linger(w.stragglersDue())
		}
		w.mu.Unlock()
	}
	a.Leave()
}

// stragglerFactor is for how many times as long as its quorum has taken a write counts as under way, at most.
const stragglerFactor = 4

// stragglersDue returns until when the write counts as under way after it has its quorum. A replica that takes longer is far away, or ill.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) stragglersDue() time.Time { return w.sent.Add(stragglerFactor * w.mu.took) }

// awaitSlice returns when a part of a batch no longer counts as under way.
func (w *replicatedWrite) awaitSlice() {
	w.mu.Lock()
	until := earlier(w.stragglersDue(), w.run.deadline)
	w.mu.Unlock()
	w.run.spend(slowlog.Share, func() {
		for w.awaitsQuickReplica() && w.run.err() == nil && time.Now().Before(until) {
			w.run.wait(until)
		}
	})
}

// inFlightLimit returns how many bytes of writes may be under way. With their requests and garbage, they take several times as much memory.
func (c *Coordinator) inFlightLimit() int64 {
	if c.cfg.MemoryBytes == 0 {
		return maxInFlightBytes
	}
	return int64(min(max(c.cfg.MemoryBytes/8, maxInFlightBytes/4), maxInFlightBytes))
}

// waiter is a run as an admission.Waiter.
type waiter run

func (w *waiter) Context() context.Context { return w.ctx }
func (w *waiter) Deadline() time.Time      { return w.deadline }
func (w *waiter) Wait(until time.Time)     { (*run)(w).wait(until) }
func (w *waiter) Wake()                    { (*run)(w).wake() }
func (w *waiter) WakeLater()               { w.c.cfg.Pool.Go(w.Wake) }
func (w *waiter) Times() *slowlog.Times    { return &w.spent }
