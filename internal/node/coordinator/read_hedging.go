package coordinator

import (
	"sync"
	"sync/atomic"
	"time"
)

// The budget for hedged requests: each read earns a twentieth of an extra one. request.Gathering spends it, and needs none after slowRead.
const (
	hedgeEarn = 1
	hedgeCost = 20
	hedgeMax  = 20 * hedgeCost
)

// defaultHedgeDelay is after how long the reply of a node is late whose latency is not known yet.
const defaultHedgeDelay = 50 * time.Millisecond

// latencies estimates how long replicas take to reply to reads, as TCP estimates round trips (Jacobson,
// "Congestion avoidance and control", 1988). It also keeps the budget for asking another replica.
type latencies struct {
	nodes  sync.Map // incarnation → *estimate
	budget atomic.Int64
}

type estimate struct {
	mu              sync.Mutex
	mean, deviation time.Duration
	// tail follows the 98th percentile. Under load, replies come in frames, and those of one frame take equally long. So the deviation
	// is nearly 0 after each, and would make most replies of the next one late.
	tail time.Duration
}

// A reply above the tail raises it by 1/tailRise, and any other lowers it by 1/tailFall. They balance when one reply in 50 is above.
const (
	tailRise = 50
	tailFall = 49 * tailRise
)

// leastHedgeDelay is the resolution of timers.
const leastHedgeDelay = time.Millisecond

func (l *latencies) of(node uint64) *estimate {
	if e, ok := l.nodes.Load(node); ok {
		return e.(*estimate)
	}
	e, _ := l.nodes.LoadOrStore(node, &estimate{})
	return e.(*estimate)
}

func (l *latencies) observe(node uint64, took time.Duration) {
	e := l.of(node)
	e.mu.Lock()
	defer e.mu.Unlock()
	if took > e.tail {
		e.tail += e.tail / tailRise
	} else {
		e.tail -= e.tail / tailFall
	}
	e.tail = min(max(e.tail, leastHedgeDelay), defaultHedgeDelay)
	if e.mean == 0 {
		e.mean, e.deviation = took, took/2
		return
	}
	diff := took - e.mean
	e.mean += diff / 8
	e.deviation += (diff.Abs() - e.deviation) / 4
}

// typical returns a node's mean latency, zero if it is not known.
func (l *latencies) typical(node uint64) time.Duration {
	e := l.of(node)
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.mean
}

// hedgeDelay returns after how long a node's reply is late.
func (l *latencies) hedgeDelay(node uint64) time.Duration {
	e := l.of(node)
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mean == 0 {
		return defaultHedgeDelay
	}
	return max(e.mean+4*e.deviation, e.tail)
}

func (l *latencies) earn() {
	if l.budget.Load() < hedgeMax {
		l.budget.Add(hedgeEarn)
	}
}

// spend takes an extra read from the budget, and reports whether there was one.
func (l *latencies) spend() bool {
	for {
		b := l.budget.Load()
		if b < hedgeCost {
			return false
		}
		if l.budget.CompareAndSwap(b, b-hedgeCost) {
			return true
		}
	}
}
