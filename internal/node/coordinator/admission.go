package coordinator

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// How long requests may wait within this node on average. Above that it accepts fewer.
const (
	// processorTarget is the wait for a processor, once the request has been read from the network.
	processorTarget = 50 * time.Millisecond
	// commitTarget is the wait for the commit of the node's own copy.
	commitTarget = 250 * time.Millisecond
)

const (
	// leastLimit is how many requests a node always accepts. So many do no harm when they wait.
	leastLimit = 64
	// limitWindow is the time that is evaluated together, once it has limitSamples.
	limitWindow  = 100 * time.Millisecond
	limitSamples = 16
	// forgetAfter is how long the mean of a window counts.
	forgetAfter = time.Second
)

// limiter is the node's admission control: it bounds how many requests are served at once and refuses the rest (load shedding), so that
// queues within the node stay short. When the mean wait of a window is above the target, the bound falls by a fifth from what was under
// way. Otherwise it rises by a sixteenth (Chiu and Jain, "Analysis of the increase and decrease algorithms", 1989). It measures waits
// within this node, as Zhou et al. do ("Overload control for scaling WeChat microservices", 2018), and not how long requests take: a slow
// peer is no reason to refuse requests that do not need it.
type limiter struct {
	target time.Duration
	most   int64
	limit  atomic.Int64
	busy   atomic.Int64
	mu     struct {
		sync.Mutex
		began     time.Time
		sum       time.Duration
		n, peak   int64
		mean      time.Duration // of the last window that was evaluated
		evaluated time.Time
	}
}

func newLimiter(target time.Duration, most int64) *limiter {
	l := &limiter{target: target, most: most}
	l.limit.Store(most)
	return l
}

// enter admits one more request if there are fewer than limit, and reports whether it did.
func (l *limiter) enter(limit int64) bool {
	if l.busy.Add(1) > limit {
		l.busy.Add(-1)
		return false
	}
	return true
}

func (l *limiter) leave() { l.busy.Add(-1) }

// observe counts how long a request has waited.
func (l *limiter) observe(now time.Time, waited time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &l.mu
	age := now.Sub(m.began)
	if age > forgetAfter {
		m.began, m.sum, m.n, m.peak, age = now, 0, 0, 0, 0
	}
	m.sum += waited
	m.n++
	m.peak = max(m.peak, l.busy.Load())
	if age < limitWindow || m.n < limitSamples {
		return
	}
	m.mean, m.evaluated = m.sum/time.Duration(m.n), now
	limit := l.limit.Load()
	if m.mean > l.target {
		l.limit.Store(max(min(limit, m.peak)*4/5, min(leastLimit, l.most)))
	} else {
		l.limit.Store(min(limit+limit/16+1, l.most))
	}
	m.began, m.sum, m.n, m.peak = now, 0, 0, 0
}

// wait returns the latest mean wait, zero if none is known.
func (l *limiter) wait(now time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.mu.evaluated) > forgetAfter {
		return 0
	}
	return l.mu.mean
}

// Waited counts how long a request has waited for a processor since it was read from the network. It is to
// be called before the request is served or refused.
func (c *Coordinator) Waited(now time.Time, d time.Duration) { c.load.observe(now, d) }

// admit accepts a request, or says why not. The caller must call leave.
func (c *Coordinator) admit(a *admission, now time.Time) error {
	if err := c.inTime(a.run.deadline, a.op, now); err != nil {
		return err
	}
	if limit := c.load.limit.Load(); !c.load.enter(limit) && !(c.spares(a.namespace) && c.load.enter(limit+maxRequests/2)) {
		return c.full(now)
	}
	if a.op != opPut {
		return nil
	}
	limit, stalled := c.commits.limit.Load(), c.cfg.Stalled()
	if stalled > 0 {
		limit = min(limit, leastLimit)
	}
	if c.commits.enter(limit) || c.spares(a.namespace) && c.commits.enter(limit+maxRequests/2) {
		return nil
	}
	c.load.leave()
	if stalled > 0 {
		return overloaded(limit, "%d writes have waited for flushes or compactions for %s, the most that it accepts", limit, stalled.Round(time.Millisecond))
	}
	return overloaded(limit, "it serves %d writes, the most that it accepts while a commit takes %s", limit, c.commits.wait(now).Round(time.Millisecond))
}

// spares reports whether a namespace may exceed a bound, because others have used that up. ns may be nil.
func (c *Coordinator) spares(ns *topology.Namespace) bool {
	return ns != nil && c.cfg.Window.Modest(ns.ID)
}

func (a *admission) leave() {
	c := a.run.c
	if a.ticket.Cost() > 0 {
		a.releaseShare()
	}
	if a.op == opPut {
		c.commits.leave()
	}
	c.load.leave()
	a.leaveGate()
}

// inFlightLimit returns how many bytes of writes may be under way. With their requests and garbage, they take several times as much memory.
func (c *Coordinator) inFlightLimit() int64 {
	if c.cfg.MemoryBytes == 0 {
		return maxInFlightBytes
	}
	return int64(min(max(c.cfg.MemoryBytes/8, maxInFlightBytes/4), maxInFlightBytes))
}

// Free returns how many more requests the node would accept now. Among several namespaces, that depends on whose they are.
func (c *Coordinator) Free() int {
	if c.cfg.Window.Active() {
		return maxRequests
	}
	return int(max(0, c.load.limit.Load()-c.load.busy.Load()))
}

// Full counts requests that arrived together and are refused, and returns the error for them. The node
// serves as many as it can.
func (c *Coordinator) Full(requests int, waited time.Duration) error {
	now := time.Now()
	c.load.observe(now, waited)
	c.metrics.refused.Add(float64(requests))
	return c.full(now)
}

func (c *Coordinator) full(now time.Time) error {
	limit := c.load.limit.Load()
	return overloaded(limit, "it serves %d requests, the most that it accepts while they wait %s for a processor", limit, c.load.wait(now).Round(time.Millisecond))
}

// inTime refuses a request that has less time left than half of the present wait. Its client would no
// longer be there for the answer.
func (c *Coordinator) inTime(deadline time.Time, op operation, now time.Time) error {
	wait := c.load.wait(now)
	if op == opPut {
		wait += c.commits.wait(now)
	}
	if left := deadline.Sub(now); left < wait/2 {
		return kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonTooShort, "the deadline is in %s, but requests wait %s at this node: nothing was done",
			left.Round(time.Microsecond), wait.Round(time.Microsecond))
	}
	return nil
}

// overloaded is the error of a request that is refused because limit is reached.
func overloaded(limit int64, format string, args ...any) error {
	return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonOverloaded, "the node is overloaded: "+format, args...).With("limit", limit).RetryIn(50 * time.Millisecond)
}

// describeLimits registers the limiters' metrics.
func (c *Coordinator) describeLimits(reg prometheus.Registerer) {
	for of, l := range map[string]*limiter{"requests": c.load, "writes": c.commits} {
		gauge := func(name, help string, f func() float64) {
			reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
				Namespace: "kvasir", Subsystem: "coordinator", Name: name, Help: help, ConstLabels: prometheus.Labels{"of": of},
			}, f))
		}
		gauge("limit", "Requests, or writes among them, that are served at once at most: it falls while they wait too long within the node.",
			func() float64 { return float64(l.limit.Load()) })
		gauge("wait_seconds", "Mean time of late that requests have waited for a processor, or writes for the commit of the node's own copy.",
			func() float64 { return l.wait(time.Now()).Seconds() })
	}
}
