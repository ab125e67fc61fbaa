package handoff

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/kvasirdb/kvasir/internal/node/pace"
)

const (
	// adjustInterval is the time between two changes of the rate.
	adjustInterval = 250 * time.Millisecond
	// minRate is the lowest rate, in bytes a second, however long commits take. Otherwise the move that relieves an
	// overloaded node might never end.
	minRate = 1 << 20
	// rateGain is by what fraction the rate changes at most in one step.
	rateGain = 0.25
	// baseMinutes is for how long the least delay is remembered.
	baseMinutes = 10
)

// throttle bounds the rate at which a node stores the records it is filled with. Like LEDBAT (RFC 6817) it keeps the
// delay that this causes for others near a target. The base is the least time that commits took in the last minutes.
// The rate grows while commits take less than the base plus the target, and shrinks while they take more. If the base
// is more than the target, commits may take twice the base.
type throttle struct {
	limiter     *rate.Limiter
	least, most float64
	target      time.Duration        // 0: whatever commits take
	delay       func() time.Duration // of commits; 0: there are none
	mu          struct {
		sync.Mutex
		changed time.Time
		base    [baseMinutes]time.Duration // the least of a minute, 0 if unknown
		minute  int64                      // of the latest
	}
}

func newThrottle(bytesPerSecond int, target time.Duration, delay func() time.Duration) *throttle {
	most := float64(bytesPerSecond)
	burst := min(max(bytesPerSecond/4, 64<<10), 1<<20)
	return &throttle{limiter: rate.NewLimiter(rate.Limit(most), burst), least: min(minRate, most), most: most, target: target, delay: delay}
}

// wait waits until size bytes may be stored.
func (p *throttle) wait(ctx context.Context, size int) error {
	for left := size; left > 0; {
		p.adjust(time.Now())
		n := min(left, p.limiter.Burst())
		if err := p.limiter.WaitN(ctx, n); err != nil {
			return err
		}
		left -= n
	}
	return nil
}

// adjust changes the rate, once in every adjustInterval.
func (p *throttle) adjust(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.target == 0 || now.Sub(p.mu.changed) < adjustInterval {
		return
	}
	p.mu.changed = now
	delay := p.delay()
	base := p.base(delay, now)
	off := max(-1, 1-float64(delay-base)/float64(max(p.target, base)))
	next := float64(p.limiter.Limit()) * (1 + rateGain*off)
	p.limiter.SetLimitAt(now, rate.Limit(math.Min(math.Max(next, p.least), p.most)))
}

// base notes a delay, and returns the least one of the last minutes.
// REQUIRES: mu is held.
func (p *throttle) base(delay time.Duration, now time.Time) time.Duration {
	minute := now.Unix() / 60
	for ; p.mu.minute < minute; p.mu.minute++ {
		if p.mu.minute < minute-baseMinutes {
			p.mu.minute = minute - baseMinutes
		}
		p.mu.base[(p.mu.minute+1)%baseMinutes] = 0
	}
	least := delay
	for _, b := range p.mu.base {
		if b != 0 && (least == 0 || b < least) {
			least = b
		}
	}
	if b := &p.mu.base[minute%baseMinutes]; delay != 0 && (*b == 0 || delay < *b) {
		*b = delay
	}
	return min(least, delay)
}

// bytesPerSecond is the current rate.
func (p *throttle) bytesPerSecond() float64 { return float64(p.limiter.Limit()) }

const (
	// coresPerStream is for how many cores a node fills one large vnode at a time.
	coresPerStream = 2
	// largeFor is for how long after a page of a large vnode the next ones are expected to be large, too. So a source that hangs
	// does not hold the others up for long.
	largeFor = 5 * time.Second
)

// streamLimit bounds how many large vnodes are filled at a time while the node has clients. The throttle only bounds the mean rate of what is
// stored. But each vnode is also scanned and hashed, in bursts, and where those of several coincide, requests find no free core. Small vnodes
// mostly wait for round trips, so they are not limited.
type streamLimit struct {
	running chan struct{}
	pacer   *pace.Pacer
	largeAt atomic.Pointer[time.Time]
}

func newStreamLimit(cores float64, pacer *pace.Pacer) *streamLimit {
	return &streamLimit{running: make(chan struct{}, max(int(cores/coresPerStream), 1)), pacer: pacer}
}

// noteLarge notes that a page of a large vnode has arrived.
func (l *streamLimit) noteLarge() { l.largeAt.Store(new(time.Now())) }

// enter waits until a vnode may be filled. The caller must call leave. Unless it is urgent, leave keeps the turn while the move
// rests: clients then have the cores to themselves.
func (l *streamLimit) enter(ctx context.Context, urgent bool) (leave func()) {
	for {
		if at := l.largeAt.Load(); at == nil || time.Since(*at) >= largeFor || !l.pacer.HasClients() {
			return func() {}
		}
		select {
		case l.running <- struct{}{}:
			began := time.Now()
			return func() {
				if !urgent {
					rest := l.pacer.Rest(pace.Move, time.Since(began))
					l.largeAt.Store(new(l.largeAt.Load().Add(rest)))
					pause(ctx, rest)
				}
				<-l.running
			}
		case <-time.After(largeFor):
		}
	}
}
