package usage

import (
	"sync"
	"time"
)

// burst is for how long a namespace may save up its rate.
const burst = time.Second

// Bucket is a token bucket that can be in debt, kept as the time at which it would be full again (the generic cell rate algorithm). A
// request waits only for the debt of those before it. So none is too large for the bucket, and a read can pay for its reply afterwards.
// The zero bucket is full. It is safe for concurrent use.
type Bucket struct {
	mu struct {
		sync.Mutex
		fullAt time.Time
		// rate is the one by which fullAt was computed.
		rate uint64
	}
}

// Reserve returns how long a request has to wait at a rate a second, and takes its cost unless that is longer than most.
func (b *Bucket) Reserve(now time.Time, rate uint64, cost int64, most time.Duration) (wait time.Duration, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.rate != rate || b.mu.fullAt.Before(now) { // a new limit holds at once, without the debts of the old one
		b.mu.rate, b.mu.fullAt = rate, now
	}
	if wait = max(b.mu.fullAt.Sub(now)-burst, 0); wait > most {
		return wait, false
	}
	b.mu.fullAt = b.mu.fullAt.Add(time.Duration(float64(cost) / float64(rate) * float64(time.Second)))
	return wait, true
}
