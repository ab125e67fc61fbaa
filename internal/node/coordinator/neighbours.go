package coordinator

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file has what a request owes to the other namespaces: it waits for its turn, keeps to its limits, and is accounted for.

// demand is what a request asks for.
type demand struct {
	op operation
	// verb names it for people, and key is the first of its keys.
	verb string
	key  []byte
	// keys is how many it has, and bytes its size. A request without keys is work of the node itself, which no limit holds up.
	keys, bytes int
	// adds is set if it may make its namespace larger.
	adds bool
	// unmetered is set if the rate limit does not apply, because it would break a backup, a watch or a link.
	unmetered bool
	// throttled is set if it has been through AwaitThrottle.
	throttled bool
	// waitsLater is set if it calls awaitShare itself. A write that has its version is not held to Limits.StartBy: the rest of its wait is
	// like a delay of the network.
	waitsLater bool
}

const (
	// maxTurnWait bounds how long a request waits for its turn.
	maxTurnWait = 2 * time.Second
	// scanCost is what a page costs besides its bytes: replicas search all their vnodes for it.
	scanCost = 16
	// stragglerFactor is for how many times as long as its quorum has taken a write counts as under way, at most.
	stragglerFactor = 4
	// evictionPoll is how often a write looks whether its namespace has made room.
	evictionPoll = 20 * time.Millisecond
)

// patience returns until when a request may wait. One that still needs a version has to be given that by startBy.
func (a *admission) patience(startBy time.Time) time.Time {
	now := time.Now()
	most := min(maxTurnWait, a.run.deadline.Sub(now)/2)
	if a.op == opPut && !startBy.IsZero() {
		most = min(most, startBy.Sub(now)/4*3)
	}
	return now.Add(max(most, 0))
}

// awaitLimits returns when the limits of its namespace allow the request. Only the rate limit refuses it. These waits come before the
// limiters, and do not count as load: a namespace that is held back must not have others shed, or nodes launched.
func (a *admission) awaitLimits(ns *topology.Namespace, startBy time.Time) error {
	if ns == nil || a.keys == 0 {
		return nil
	}
	r, c := a.run, a.run.c
	a.namespace, a.account = ns, c.cfg.Usage.Of(ns.ID)
	if c.cfg.Window.Note(ns); ns.Limits.MaxRatePerNode == 0 && !(a.adds && c.evictionLags(ns)) {
		return nil
	}
	c.limited.Add(1)
	defer c.limited.Add(-1)
	until := a.patience(startBy)
	if err := a.awaitRate(time.Now(), until); err != nil || !a.adds {
		return err
	}
	r.spend(slowlog.Eviction, func() {
		for c.evictionLags(ns) && time.Now().Before(until) && r.err() == nil {
			r.sleep(evictionPoll)
		}
	})
	return nil
}

func (a *admission) awaitRate(now, until time.Time) error {
	ns := a.namespace
	if ns.Limits.MaxRatePerNode == 0 || a.unmetered {
		return nil
	}
	wait, ok := a.account.Bucket.Reserve(now, ns.Limits.MaxRatePerNode, fairshare.Cost(a.keys, a.bytes), until.Sub(now))
	if wait == 0 {
		return nil
	}
	if a.account.Add(usage.Limited, 1); ok {
		a.run.spend(slowlog.Rate, func() { a.run.sleep(wait) })
		return nil
	}
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonRateLimited,
		"namespace %s has reached its rate limit of %d keys a second at this node: nothing was done; send less, or raise the limit with kvctl namespace set %s --max-rate-per-node N",
		ns.Name, ns.Limits.MaxRatePerNode, parse.ShellWord(ns.Name)).With("namespace", ns.Name).With("limit", ns.Limits.MaxRatePerNode).RetryIn(wait - until.Sub(now)/2)
}

// awaitShare returns when the request has its place in the window. If its turn does not come in time, or too much waits already, it
// continues without: the node is then overloaded, which is the business of the limiters.
func (a *admission) awaitShare(startBy time.Time) {
	if a.standInLine(startBy) {
		a.run.c.cfg.Window.Overdraw(&a.ticket)
	}
	if a.ticket.Cost() > 0 {
		a.turn = time.Now()
	}
}

// standInLine is the part of awaitShare that a write may call before it gets its version, and reports whether it still waits. An early
// version would be overtaken by those of other coordinators, and the write would have to be made twice.
func (a *admission) standInLine(startBy time.Time) (waits bool) {
	r, w := a.run, a.run.c.cfg.Window
	if a.ticket.Cost() == 0 && !a.joinLine() || a.inLineUntil.IsZero() {
		return false
	}
	until := earlier(a.inLineUntil, a.patience(startBy))
	r.spend(slowlog.Share, func() {
		for waits = w.Waits(&a.ticket); waits && time.Now().Before(until) && r.err() == nil; waits = w.Waits(&a.ticket) {
			r.wait(until)
		}
	})
	if !waits {
		a.inLineUntil = time.Time{}
	}
	return waits
}

// joinLine takes a ticket if the window is in use, and reports whether the request has to wait. The size of its reply is taken to be the
// usual one.
func (a *admission) joinLine() bool {
	r, w := a.run, a.run.c.cfg.Window
	if a.account == nil || !w.Active() {
		return false
	}
	cost := fairshare.Cost(a.keys, a.bytes+a.account.ReplyBytes[a.op].Get())
	if a.op == opScan {
		cost += scanCost
	}
	if w.Enter(&a.ticket, a.namespace.ID, cost, r.wake) {
		return false
	}
	a.inLineUntil = time.Now()
	if _, wanted := w.Held(a.namespace.ID); wanted <= fairshare.Cost(0, int(r.c.inFlightLimit())) {
		a.inLineUntil = a.patience(time.Time{})
	}
	return true
}

// releaseShare gives up the place in the window. The replicas that were not needed for the quorum still have the write in their queues, and
// the slowest one is where other namespaces wait longest. So the place is kept until they have replied, too.
func (a *admission) releaseShare() {
	window, w := a.run.c.cfg.Window, a.lastWrite
	if w != nil {
		w.mu.Lock()
		if w.mu.Waiting > 0 {
			w.mu.ended = window.Linger(&a.ticket, a.turn, w.stragglersDue())
		}
		w.mu.Unlock()
	}
	window.Release(&a.ticket, time.Since(a.turn))
}

// stragglersDue returns until when the write counts as under way after it has its quorum. A replica that takes longer is far away, or ill.
// REQUIRES: w.mu is held.
func (w *replicatedWrite) stragglersDue() time.Time { return w.sent.Add(stragglerFactor * w.mu.took) }

// awaitSlice returns when a part of a batch no longer counts as under way.
func (w *replicatedWrite) awaitSlice() {
	w.mu.Lock()
	until := earlier(w.stragglersDue(), w.run.deadline)
	w.mu.Unlock()
	w.run.spend(slowlog.Share, func() {
		for w.awaitsReplies() && w.run.err() == nil && time.Now().Before(until) {
			w.run.wait(until)
		}
	})
}

// evictionLags reports whether a namespace that evicts has so much more than its limit that writers have to slow down.
func (c *Coordinator) evictionLags(ns *topology.Namespace) bool {
	return ns.Limits.Evict && c.cfg.Size(ns.ID) > ns.Limits.MaxBytes+ns.Limits.MaxBytes/10
}

// isFull reports whether a namespace refuses writes that add data. Only coordinators ask, and before they send anything. If replicas
// refused records, then repairs, hints, moves and the resolving of locks would stop.
func (c *Coordinator) isFull(ns *topology.Namespace) bool {
	return ns.Limits.MaxBytes > 0 && ns.Limits.Full(c.cfg.Size(ns.ID)) && !mutant.On("size-limit-ignored")
}

// errNamespaceFull has the code PermissionDenied for the same reason as errReadOnly.
func errNamespaceFull(namespace string) error {
	return kverror.Errorf(codes.PermissionDenied, kverror.ReasonNamespaceFull,
		"namespace %s has reached its size limit: nothing was written; delete keys, or raise the limit with kvctl namespace set %s --max-bytes SIZE",
		namespace, parse.ShellWord(namespace)).With("namespace", namespace)
}

// charge counts a request that has ended for its namespace, and logs it if it was slow.
func (a *admission) charge(now time.Time, took time.Duration, err error) {
	if a.account == nil {
		return
	}
	a.account.Add(usage.Counter(a.op), int64(a.keys))
	a.account.Add(usage.ReadBytes, int64(a.replyBytes))
	a.account.Add(usage.Nanoseconds, int64(took))
	if err == nil {
		a.account.ReplyBytes[a.op].Add(a.replyBytes)
	}
	if err == nil && a.op == opPut {
		a.account.Add(usage.WrittenBytes, int64(a.bytes))
	}
	if rate, debt := a.namespace.Limits.MaxRatePerNode, fairshare.Cost(1, a.replyBytes)-1; rate > 0 && debt > 0 && !a.unmetered {
		a.account.Bucket.Reserve(now, rate, debt, time.Hour)
	}
	if e := kverror.AsError(err); e != nil && (e.Code == codes.ResourceExhausted || e.Reason == kverror.ReasonNamespaceFull || e.Reason == kverror.ReasonPartitionFull) {
		a.account.Add(usage.Refused, 1)
	}
	r := a.run
	if took += r.spent.Of[slowlog.Processor]; took < slowlog.Noticeable {
		return
	}
	if collector := slowlog.CollectorOf(a.ctx); collector != nil {
		collector.Report(took, &r.spent)
		return
	}
	if took >= r.c.cfg.Fence.Topology().Settings.SlowRequest {
		who := access.From(a.ctx)
		r.c.cfg.SlowLog.Add(slowlog.Entry{
			Ended: now, Took: took, Times: r.spent, Namespace: a.namespace.ID, Command: a.verb, Key: a.key, Keys: a.keys,
			User: who.User, Address: who.Address, Bytes: a.bytes + a.replyBytes, Failure: reasonOf(err), Aborted: err != nil && !now.Before(r.deadline),
		})
	}
}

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
