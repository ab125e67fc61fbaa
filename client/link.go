package client

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// link is the connection to one address, with what the client has measured of it.
type link struct {
	*rpc.Link[*kvv1.SessionCall, *kvv1.SessionReply]
	// turn is the address's place in the order in which this client uses coordinators.
	turn      uint32
	latencies [classes]latency
	// valueBytes is the size of the last value that was read. The next one is expected to be similar.
	valueBytes atomic.Int64
	// busyAt is when the node last said that it is busy, in nanoseconds since 1970.
	busyAt atomic.Int64
	// run is the number of the last run of calls that went to this address.
	run atomic.Uint64
	// clock is nil until the node has greeted.
	clock atomic.Pointer[nodeClock]
}

// tried reports whether the first attempt to connect has succeeded or failed.
func (l *link) tried() bool {
	select {
	case <-l.Ready():
		return true
	default:
		return false
	}
}

// class groups requests that take about the same time.
type class int

const (
	unmeasured class = iota
	aGet
	aWrite
	classes
)

// latency is a moving average of an address's response time, weighted by time: the longer since the last sample, the
// more a new one counts. It decays, so that an address that was slow is tried again (as in the "peak EWMA" of
// Finagle's load balancer).
type latency struct {
	mu   sync.Mutex
	mean float64 // ns
	at   time.Time
	// ahead is the mean number of this client's calls that were under way when a call began.
	ahead float64
}

// The time constants by which earlier samples lose weight, and by which the average decays.
const (
	latencyMean   = 250 * time.Millisecond
	latencyMemory = 2 * time.Second
)

// measured returns the class of a request if its response time is to be measured. It is not while the link is down,
// because the time to connect would be part of it.
func (l *link) measured(c class) class {
	if !l.Up() {
		return unmeasured
	}
	return c
}

// note adds a sample: a request that was answered after some time, or has taken that long so far. It began behind so many other calls.
func (l *link) note(c class, now time.Time, took time.Duration, ahead int) {
	if c == unmeasured {
		return
	}
	p := &l.latencies[c]
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mean = float64(took) + (p.mean-float64(took))*math.Exp(-float64(now.Sub(p.at))/float64(latencyMean))
	p.at = now
	p.ahead += (float64(ahead) - p.ahead) / spreadThreshold
}

// callTime is about how much longer a call takes for each one that is under way before it.
const callTime = 100 * time.Microsecond

// now returns the average in nanoseconds, or 0 if there is none, and how much of it the client's own calls may have caused. That part is bounded:
// a distant node has many calls under way because it is slow.
func (p *latency) now(now time.Time) (mean, queueing float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mean == 0 {
		return 0, 0
	}
	return p.mean * math.Exp(-float64(now.Sub(p.at))/float64(latencyMemory)), min(p.ahead, spreadThreshold) * float64(callTime)
}
