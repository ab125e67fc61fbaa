package admission

import (
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/fairshare"
	"github.com/kvasirdb/kvasir/internal/node/usage"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// This file keeps a request to the limits of its namespace, and accounts for it there.

// evictionPoll is how often a write looks whether its namespace has made room.
const evictionPoll = 20 * time.Millisecond

// accountFor has the request counted for a namespace, unless it is work of the node itself.
func (t *Ticket) accountFor(ns *topology.Namespace) {
	if t.Keys > 0 {
		t.namespace, t.account = ns, t.c.cfg.Usage.Of(ns.ID)
	}
}

// awaitLimits returns when the limits of its namespace allow the request. Only the rate limit refuses it. These waits come before the
// limiters, and do not count as load: a namespace that is held back must not have others shed, or nodes launched.
func (t *Ticket) awaitLimits(ns *topology.Namespace) error {
	if ns == nil || t.Keys == 0 {
		return nil
	}
	t.accountFor(ns)
	t.c.cfg.Window.Note(ns)
	if ns.Limits.MaxRatePerNode == 0 && !t.awaitsEviction() {
		return nil
	}
	t.c.limited.Add(1)
	defer t.c.limited.Add(-1)
	until := t.patience(t.StartBy)
	if err := t.awaitRate(time.Now(), until); err != nil {
		return err
	}
	for t.awaitsEviction() && time.Now().Before(until) && !t.over() {
		t.sleep(slowlog.Eviction, evictionPoll)
	}
	return nil
}

// awaitsEviction reports whether the request adds to a namespace that evicts, and has so much more than its limit that writers slow down.
func (t *Ticket) awaitsEviction() bool {
	limits := &t.namespace.Limits
	return t.Adds && limits.Evict && t.c.cfg.Size(t.namespace.ID) > limits.MaxBytes+limits.MaxBytes/10
}

func (t *Ticket) awaitRate(now, until time.Time) error {
	ns := t.namespace
	if ns.Limits.MaxRatePerNode == 0 || t.Unmetered {
		return nil
	}
	wait, ok := t.account.Bucket.Reserve(now, ns.Limits.MaxRatePerNode, fairshare.Cost(t.Keys, t.Bytes), until.Sub(now))
	if wait == 0 {
		return nil
	}
	t.account.Add(usage.Limited, 1)
	if ok {
		t.sleep(slowlog.Rate, wait)
		return nil
	}
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonRateLimited,
		"namespace %s has reached its rate limit of %d keys a second at this node: nothing was done; send less, or raise the limit with kvctl namespace set %s --max-rate-per-node N",
		ns.Name, ns.Limits.MaxRatePerNode, parse.ShellWord(ns.Name)).With("namespace", ns.Name).With("limit", ns.Limits.MaxRatePerNode).RetryIn(wait - until.Sub(now)/2)
}

// Charge counts a request that has been answered for its namespace, and logs it if it was slow.
func (t *Ticket) Charge(now time.Time, err error) {
	if t.account == nil {
		return
	}
	took := now.Sub(t.Arrived)
	t.account.Add(usage.Counter(t.Kind), int64(t.Keys))
	t.account.Add(usage.ReadBytes, int64(t.ReplyBytes))
	t.account.Add(usage.Nanoseconds, int64(took))
	if err == nil {
		t.account.ReplyBytes[t.Kind].Add(t.ReplyBytes)
	}
	if err == nil && t.Kind == Put {
		t.account.Add(usage.WrittenBytes, int64(t.Bytes))
	}
	if rate, debt := t.namespace.Limits.MaxRatePerNode, fairshare.Cost(1, t.ReplyBytes)-1; rate > 0 && debt > 0 && !t.Unmetered {
		t.account.Bucket.Reserve(now, rate, debt, time.Hour)
	}
	failure := ""
	if e := kverror.AsError(err); e != nil {
		failure = e.Reason
		if e.Code == codes.ResourceExhausted || e.Reason == kverror.ReasonNamespaceFull || e.Reason == kverror.ReasonPartitionFull {
			t.account.Add(usage.Refused, 1)
		}
	}
	t.logIfSlow(now, took+t.waiter.Times().Of[slowlog.Processor], failure)
}

// logIfSlow passes a slow request to its gateway, or else logs it. failure is the reason of its error, or "".
func (t *Ticket) logIfSlow(now time.Time, took time.Duration, failure string) {
	if took < slowlog.Noticeable {
		return
	}
	if collector := slowlog.CollectorOf(t.ctx); collector != nil {
		collector.Report(took, t.waiter.Times())
		return
	}
	if took < t.c.cfg.Topology().Settings.SlowRequest {
		return
	}
	who := access.From(t.ctx)
	t.c.cfg.SlowLog.Add(slowlog.Entry{
		Ended: now, Took: took, Times: *t.waiter.Times(), Namespace: t.namespace.ID, Command: t.Verb, Key: t.Key, Keys: t.Keys,
		User: who.User, Address: who.Address, Bytes: t.Bytes + t.ReplyBytes, Failure: failure, Aborted: failure != "" && !now.Before(t.waiter.Deadline()),
	})
}
