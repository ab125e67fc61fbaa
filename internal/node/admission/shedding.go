package admission

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Waited counts how long a request has waited for a processor since it was read from the network. It is to
// be called before the request is served or refused.
func (c *Controller) Waited(now time.Time, d time.Duration) { c.load.observe(now, d) }

// Committed counts how long a write has waited for the commit of the node's own copy.
func (c *Controller) Committed(now time.Time, d time.Duration) { c.commits.observe(now, d) }

// CommitWait returns how long that has taken of late, or 0.
func (c *Controller) CommitWait(now time.Time) time.Duration { return c.commits.wait(now) }

// Busy returns how many requests are being served.
func (c *Controller) Busy() int64 { return c.load.busy.Load() }

// Limit returns how many requests may be served at once at present.
func (c *Controller) Limit() int64 { return c.load.limit.Load() }

// enterLimiters accepts a request, or says why not.
func (t *Ticket) enterLimiters(now time.Time) error {
	c := t.c
	if err := t.inTime(now); err != nil {
		return err
	}
	if !t.enter(c.load, c.Limit()) {
		return c.full(now)
	}
	if t.Kind != Put {
		return nil
	}
	limit, stalled := c.commits.limit.Load(), c.cfg.Stalled()
	if stalled > 0 {
		limit = min(limit, leastLimit)
	}
	if t.enter(c.commits, limit) {
		return nil
	}
	c.load.leave()
	if stalled > 0 {
		return Overloaded(limit, "%d writes have waited for flushes or compactions for %s, the most that it accepts", limit, stalled.Round(time.Millisecond))
	}
	return Overloaded(limit, "it serves %d writes, the most that it accepts while a commit takes %s", limit, c.commits.wait(now).Round(time.Millisecond))
}

// enter reports whether a limiter has accepted the request.
func (t *Ticket) enter(l *limiter, limit int64) bool {
	return l.enter(limit) || (t.c.Spares(t.namespace) && l.enter(limit+MaxRequests/2))
}

// Spares reports whether a namespace may exceed a bound, because others have used that up. ns may be nil.
func (c *Controller) Spares(ns *topology.Namespace) bool {
	return ns != nil && c.cfg.Window.Modest(ns.ID)
}

// Free returns how many more requests the node would accept now. Among several namespaces, that depends on whose they are.
func (c *Controller) Free() int {
	if c.cfg.Window.Active() {
		return MaxRequests
	}
	return int(max(0, c.Limit()-c.Busy()))
}

// Full counts requests that arrived together and are refused, and returns the error for them. The node
// serves as many as it can.
func (c *Controller) Full(requests int, waited time.Duration) error {
	now := time.Now()
	c.load.observe(now, waited)
	c.cfg.Refused(requests)
	return c.full(now)
}

func (c *Controller) full(now time.Time) error {
	limit := c.Limit()
	return Overloaded(limit, "it serves %d requests, the most that it accepts while they wait %s for a processor", limit, c.load.wait(now).Round(time.Millisecond))
}

// inTime refuses a request that has less time left than half of the present wait. Its client would no
// longer be there for the answer.
func (t *Ticket) inTime(now time.Time) error {
	wait := t.c.load.wait(now)
	if t.Kind == Put {
		wait += t.c.commits.wait(now)
	}
	if left := t.waiter.Deadline().Sub(now); left < wait/2 {
		return kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonTooShort, "the deadline is in %s, but requests wait %s at this node: nothing was done",
			left.Round(time.Microsecond), wait.Round(time.Microsecond))
	}
	return nil
}

// registerLimits registers the limiters' metrics.
func (c *Controller) registerLimits() {
	for of, l := range map[string]*limiter{"requests": c.load, "writes": c.commits} {
		gauge := func(name, help string, f func() float64) {
			c.cfg.Metrics.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Namespace: "kvasir", Subsystem: "coordinator", Name: name, Help: help, ConstLabels: prometheus.Labels{"of": of},
			}, f))
		}
		gauge("limit", "Current limit on concurrent requests, or on concurrent writes. It falls while requests wait too long within the node.",
			func() float64 { return float64(l.limit.Load()) })
		gauge("wait_seconds", "Recent mean time that requests waited for a CPU, or that writes waited for the commit on this node.",
			func() float64 { return l.wait(time.Now()).Seconds() })
	}
}
