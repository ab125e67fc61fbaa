package admission

import (
	"sync"
	"sync/atomic"
	"time"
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
