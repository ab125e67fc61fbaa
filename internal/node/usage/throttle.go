package usage

import (
	"sync/atomic"
	"time"
)

// Throttle spaces the writes of a namespace whose copier does not keep up. Its rate is a lease, so it ends by itself when the leader of the
// orchestrators stops renewing it. The zero value delays nothing. It is safe for concurrent use.
type Throttle struct {
	lease  atomic.Pointer[throttleLease]
	bucket Bucket
}

type throttleLease struct {
	rate  uint64
	until time.Time
}

// Set sets the rate a second for a time. A rate of 0 ends the throttle.
func (t *Throttle) Set(rate uint64, lasts time.Duration) {
	if rate == 0 {
		t.lease.Store(nil)
		return
	}
	t.lease.Store(&throttleLease{rate: rate, until: time.Now().Add(lasts)})
}

// IsSet reports whether writes have to call Delay.
func (t *Throttle) IsSet() bool { return t.lease.Load() != nil }

// Delay returns how long a write of some cost has to wait. That is never more than most, since a throttle refuses no write.
func (t *Throttle) Delay(cost int64, most time.Duration) time.Duration {
	lease, now := t.lease.Load(), time.Now()
	if lease == nil {
		return 0
	}
	if now.After(lease.until) {
		t.lease.CompareAndSwap(lease, nil)
		return 0
	}
	wait, _ := t.bucket.Reserve(now, lease.rate, cost, most)
	return min(wait, most)
}
