package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// Lock is a lock that a program holds for a limited time. It is a key of a conditional namespace.
//
// A program can stop for longer than the time to live, for example because its machine is suspended, and then still
// believe that it holds the lock. No lock service can prevent that. So pass Token along with everything that the lock
// protects, and let the protected resource refuse a token that is lower than one that it has seen.
type Lock struct {
	c       *Client
	key     []byte
	ttl     time.Duration
	opts    []CallOption
	version Version
	// ends is when the lock ends at the earliest, by the clock of this machine.
	ends atomic.Pointer[time.Time]
}

// The backoff between two attempts to acquire a lock.
const (
	minLockBackoff = 20 * time.Millisecond
	maxLockBackoff = time.Second
)

// Lock acquires a lock, which ends by itself after ttl unless it is renewed. If somebody else holds it, Lock waits until
// it is free or ctx ends, however long that takes. It uses the options Namespace and Traced.
//
// If ctx ends while somebody else holds the lock, the error matches ErrConflict and the error of ctx. An attempt that ctx
// cuts short may still acquire the lock, which then ends after ttl.
func (c *Client) Lock(ctx context.Context, key []byte, ttl time.Duration, opts ...CallOption) (*Lock, error) {
	var held *Error
	var ends time.Time // of the holder's lock, or zero
	for pause := minLockBackoff; ; pause = min(2*pause, maxLockBackoff) {
		l, err := c.TryLock(ctx, key, ttl, opts...)
		// If ctx cuts an attempt short, the last answer counts for as long as it was to hold.
		if err != nil && ctx.Err() != nil && held != nil && (ends.IsZero() || time.Now().Before(ends)) {
			return nil, fmt.Errorf("%w while somebody else held the lock: %w", ctx.Err(), held)
		}
		if !errors.Is(err, ErrConflict) || !errors.As(err, &held) {
			return l, err
		}
		left := time.Duration(0)
		if ends = (time.Time{}); held.Present != nil && !held.Present.ExpiresAt.IsZero() {
			ends = held.Present.ExpiresAt
			left = time.Until(ends)
		}
		wait := lockWait(pause, left)
		if wait >= left && left > 0 {
			pause = minLockBackoff // the lock ends then, or a moment later by the clocks of the cluster
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, fmt.Errorf("%w while somebody else held the lock: %w", ctx.Err(), err)
		}
	}
}

// lockWait returns how long to wait for a lock that ends in left by the clock of this machine. If that clock is ahead, left
// is not above 0 although the lock is held, and does not shorten the wait: otherwise the client would ask without a pause.
func lockWait(pause, left time.Duration) time.Duration {
	wait := pause/2 + rand.N(pause)
	if left > 0 {
		wait = min(wait, max(left, time.Millisecond))
	}
	return wait
}

// TryLock is Lock without waiting. If somebody else holds the lock, the error is ErrConflict, and Error.Present says who.
func (c *Client) TryLock(ctx context.Context, key []byte, ttl time.Duration, opts ...CallOption) (*Lock, error) {
	if ttl < time.Millisecond || ttl >= KeepTTL {
		return nil, invalid("ttl_ms", "the time to live of a lock is %s: want at least 1ms, and an end", ttl)
	}
	cc, err := c.config("a lock", ofReads, opts)
	if err != nil {
		return nil, err
	}
	if !cc.ExpiresAt.IsZero() { // the lock would end while its holder relies on ttl
		return nil, invalid("expires_at_ms", "a lock cannot have the option ExpiresAt: it ends after its time to live")
	}
	key, ttl = bytes.Clone(key), ttl.Truncate(time.Millisecond) // as the cluster counts it
	// Each attempt to acquire, renew or release the lock is a write of its own.
	opts = append(opts[:len(opts):len(opts)], func(cc *callConfig) { cc.RequestID = "" })
	host, _ := os.Hostname() // for people who wonder who holds the lock
	began := time.Now()
	r, err := c.Put(ctx, key, fmt.Appendf(nil, "%s process %d", host, os.Getpid()), append(opts[:len(opts):len(opts)], TTL(ttl), IfAbsent())...)
	var held *Error
	if errors.Is(err, ErrConflict) && errors.As(err, &held) && held.Present != nil {
		held.Message = fmt.Sprintf("the lock %s is %s", parse.Quote(string(key)), heldBy(held.Present))
	}
	if err != nil {
		return nil, err
	}
	l := &Lock{c: c, key: key, ttl: ttl, opts: opts, version: r.Version}
	l.lastsFrom(began)
	// If the first answer was lost, this one can come when the lock has ended and somebody else holds it.
	for l.mayHaveEnded() {
		if err := l.Renew(ctx); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// heldBy says who holds a lock, and for how long.
func heldBy(lock *Record) string {
	if lock.ExpiresAt.IsZero() {
		return fmt.Sprintf("held by %q and does not end by itself", lock.Value)
	}
	return fmt.Sprintf("held by %q until %s", lock.Value, lock.ExpiresAt.UTC().Format(time.RFC3339))
}

// ended words the error of a write that has found the lock gone. verb is what was to be done with it.
func (l *Lock) ended(err error, verb string) error {
	if e, ok := errors.AsType[*Error](err); ok && e.Is(ErrConflict) {
		e.Message = fmt.Sprintf("the lock %s ended before it was %s", parse.Quote(string(l.key)), verb)
		if e.Present != nil {
			e.Message += ", and is now " + heldBy(e.Present)
		}
	}
	return err
}

// lastsFrom notes that the lock was acquired or renewed by a request that began at a time.
func (l *Lock) lastsFrom(began time.Time) {
	ends := began.Add(l.ttl)
	l.ends.Store(&ends)
}

func (l *Lock) mayHaveEnded() bool { return !time.Now().Before(*l.ends.Load()) }

// Deadline returns the earliest time at which the lock can expire, by the clock of this machine. Each renewal moves it.
func (l *Lock) Deadline() time.Time { return *l.ends.Load() }

// Token returns a number that is greater than those of all earlier holders of the lock. It stays the same while the lock is
// held, and fits into a signed number of 64 bits.
func (l *Lock) Token() uint64 { return l.version.Timestamp }

// Renew extends the lock by its time to live from now. If it has ended meanwhile, the error is ErrConflict.
func (l *Lock) Renew(ctx context.Context) error {
	began := time.Now()
	_, err := l.c.SetTTL(ctx, l.key, l.ttl, l.with()...)
	if err == nil {
		l.lastsFrom(began)
	}
	return l.ended(err, "renewed")
}

// Keep renews the lock three times in each time to live. It returns nil when ctx ends, and an error once the lock may have
// ended: stop using what it protects then.
func (l *Lock) Keep(ctx context.Context) error {
	untilRenewal := func() time.Duration { return time.Until(l.ends.Load().Add(-l.ttl / 3 * 2)) }
	for wait := untilRenewal(); ; {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		}
		step, cancel := context.WithDeadline(ctx, *l.ends.Load())
		err := l.Renew(step)
		cancel()
		switch {
		case err == nil:
			wait = untilRenewal()
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, ErrConflict):
			return err
		case l.mayHaveEnded():
			return fmt.Errorf("the lock %s may have ended, because it was not renewed in time: %w", parse.Quote(string(l.key)), err)
		default:
			wait = min(l.ttl/3, time.Until(*l.ends.Load()))
		}
	}
}

// Release ends the lock, so that others can acquire it at once. The error is ErrConflict if it had ended before.
func (l *Lock) Release(ctx context.Context) error {
	_, err := l.c.Delete(ctx, l.key, l.with()...)
	return l.ended(err, "released")
}

func (l *Lock) with() []CallOption {
	return append(l.opts[:len(l.opts):len(l.opts)], IfVersion(l.version))
}
