package migration

import (
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A key must not expire in the namespace while the follower may still get a command that Redis has run before: that may extend it. So an
// expiry that is near is deferred, and Redis' own DEL ends the key (rule 3).

// deferral is what is added to such an expiry: some 4,460 years, in milliseconds.
const deferral = 1 << 47

// lastExpiry is the end of the year 9999. A namespace stores it instead of later ones.
const lastExpiry = 253_402_300_799_999

func isDeferred(at int64) bool { return deferral <= at && at < deferral+2*time.Now().UnixMilli() }

const (
	// minLead is the least time before its expiry at which a key is looked for. A follower that is away for longer may have to begin again.
	minLead = 20 * time.Second
	// clockMargin is more than the clocks of this machine and of the nodes differ.
	clockMargin = 2 * time.Second
	// maxDeferredBytes bounds the keys that are remembered.
	maxDeferredBytes = 32 << 20
)

// expiries keeps track of those in the namespace.
type expiries struct {
	// safeUntil is not after the earliest expiry that is not deferred. A sweep begins lead before that, and defers twice as far.
	safeUntil int64
	lead      time.Duration
	// deferred has at least the keys whose expiries are, unless overflown is set.
	deferred      map[string]bool
	deferredBytes int
	overflown     bool
	// moved has keys that have got the expiry of another one.
	moved []string
	// sweep is nil unless one is under way.
	sweep *sweep
}

type sweep struct {
	began time.Time
	token []byte
	// earliest is the next safeUntil.
	earliest int64
}

func newExpiries(safeUntil int64, lead time.Duration) expiries {
	return expiries{safeUntil: safeUntil, lead: max(lead, minLead), deferred: map[string]bool{}}
}

// stored returns the expiry that a key gets for one of Redis, or for one that it has.
func (e *expiries) stored(key string, at int64) int64 {
	if !isDeferred(at) && at >= time.Now().Add(2*e.lead).UnixMilli() {
		if e.safeUntil = min(e.safeUntil, at); e.sweep != nil {
			e.sweep.earliest = min(e.sweep.earliest, at)
		}
		return at
	}
	if e.overflown = e.overflown || e.deferredBytes > maxDeferredBytes; !e.overflown && !e.deferred[key] {
		e.deferred[key], e.deferredBytes = true, e.deferredBytes+len(key)+64
	}
	if isDeferred(at) {
		return at
	}
	return max(at, 1) + deferral
}

func (e *expiries) forget(keys []string) {
	for _, key := range keys {
		if e.deferred[key] {
			delete(e.deferred, key)
			e.deferredBytes -= len(key) + 64
		}
	}
}

func isPast(safeUntil int64) bool { return time.Now().Add(clockMargin).UnixMilli() >= safeUntil }

// due reports whether a sweep has something to do.
func (e *expiries) due() bool {
	return e.sweep != nil || e.safeUntil < time.Now().Add(e.lead).UnixMilli()
}

// review has a key get the expiry that it should have now.
func (f *follower) review(key string, at int64) {
	if at <= 0 {
		return
	} else if stored := f.expiries.stored(key, at); stored != at {
		f.batch.add([]string{"pexpireat", key, strconv.FormatInt(stored, 10)})
	}
}

// expiriesOf yields the expiries that some keys have.
func (f *follower) expiriesOf(ctx context.Context, keys []string, yield func(key string, at int64)) error {
	var replies []any
	err := f.insist(ctx, func() (err error) {
		replies, err = f.to.run(ctx, topology.Convert(keys, func(key string) command { return commandFor(f.to, key, "pexpiretime") }))
		return err
	})
	for i := 0; i < len(keys) && err == nil; i++ {
		at, _ := replies[i].(int64)
		yield(keys[i], at)
	}
	return err
}

// deferExpiries does a part of the sweep that takes about some time.
// REQUIRES: the batch is empty, so the namespace is as the follower sees it.
func (f *follower) deferExpiries(ctx context.Context, budget time.Duration) error {
	e, began := &f.expiries, time.Now()
	if err := f.expiriesOf(ctx, e.moved, f.review); err != nil {
		return err
	}
	e.moved = nil
	for first := true; e.due() && (first || time.Since(began) < budget); first = false {
		if e.sweep == nil {
			e.sweep = &sweep{began: time.Now(), earliest: math.MaxInt64}
		}
		if err := f.insist(ctx, func() error {
			page, next, err := f.to.page(ctx, nil, e.sweep.token)
			for _, r := range page {
				f.review(string(r.Key), r.ExpiresAt.UnixMilli())
			}
			if err == nil {
				e.sweep.token = next
			}
			return err
		}); err != nil {
			return err
		}
		if err := f.commit(ctx); err != nil {
			return err
		}
		if len(e.sweep.token) == 0 {
			e.safeUntil, e.lead, e.sweep = e.sweep.earliest, max(3*time.Since(e.sweep.began), minLead), nil
		}
	}
	return f.commit(ctx)
}

// restoreExpiries gives all keys the expiries that they have in Redis.
func (f *follower) restoreExpiries(ctx context.Context) error {
	restore := func(keys []string) error {
		if err := f.expiriesOf(ctx, keys, func(key string, at int64) {
			if isDeferred(at) {
				f.batch.add([]string{"pexpireat", key, strconv.FormatInt(at-deferral, 10)})
			}
		}); err != nil {
			return err
		}
		return f.commit(ctx)
	}
	if f.expiries.overflown {
		return f.insist(ctx, func() error { return f.to.scan(ctx, restore) })
	}
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(f.expiries.deferred)), batchCommands) {
		if err := restore(keys); err != nil {
			return err
		}
	}
	return nil
}
