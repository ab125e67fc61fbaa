package usage

import (
	"math"
	"sync/atomic"
	"time"
)

// Throttle spaces the writes of a namespace whose copier does not keep up. Its rate is a lease, so it ends by itself when the leader of the
// orchestrators stops renewing it. The zero value delays nothing. It is safe for concurrent use.
//
// Small writes wait only for each other, and large ones for all writes. Otherwise a few pipelines would use the rate up for many seconds
// ahead, and every single put would run out of time behind them.
type Throttle struct {
	lease atomic.Pointer[throttleLease]
	// The buckets count microseconds, so that their debts outlast a change of the rate.
	small, all Bucket
}

type throttleLease struct {
	rate  uint64
	until time.Time
}

// Forever is the patience of a write that waits as long as it has to.
const Forever = time.Duration(math.MaxInt64)

// smallCost is the greatest cost of a small write.
const smallCost = 16

// Set sets the rate a second for a time. A rate of 0 ends the throttle.
func (t *Throttle) Set(rate uint64, lasts time.Duration) {
	if rate == 0 {
		t.lease.Store(nil)
		return
	}
	t.lease.Store(&throttleLease{rate: rate, until: time.Now().Add(lasts)})
}

// Rate returns the rate that is in force, or 0.
func (t *Throttle) Rate() uint64 {
	if lease := t.lease.Load(); lease != nil && time.Now().Before(lease.until) {
		return lease.rate
	}
	return 0
}

// Reserve returns how long a write has to wait, and takes its cost unless that is longer than its patience.
func (t *Throttle) Reserve(cost int64, patience time.Duration) (wait time.Duration, ok bool) {
	const microsPerSecond = 1_000_000
	rate, now := t.Rate(), time.Now()
	if rate == 0 {
		return 0, true
	}
	micros := cost * microsPerSecond / int64(rate)
	if cost > smallCost {
		return t.all.Reserve(now, microsPerSecond, micros, patience)
	}
	wait, ok = t.small.Reserve(now, microsPerSecond, micros, patience)
	if ok {
		t.all.Reserve(now, microsPerSecond, micros, Forever)
	}
	return wait, ok
}
