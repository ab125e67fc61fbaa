package migration

import (
	"context"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/client"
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
	// deferred has at least the keys whose expiries are, and hashes those with such fields.
	deferred, hashes keySet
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
	// keysDone is set once all keys were read. Then the fields are deferred that expire before fieldsUntil, of which fieldsFrom is the first.
	keysDone                bool
	fieldsFrom, fieldsUntil int64
}

// keySet has some keys, or stands for all once it is overflown.
type keySet struct {
	keys      map[string]bool
	bytes     int
	overflown bool
}

func (s *keySet) add(key string) {
	s.overflown = s.overflown || s.bytes > maxDeferredBytes
	if s.overflown || s.keys[key] {
		return
	}
	if s.keys == nil {
		s.keys = map[string]bool{}
	}
	s.keys[key], s.bytes = true, s.bytes+len(key)+64
}

func (s *keySet) remove(key string) {
	if s.keys[key] {
		delete(s.keys, key)
		s.bytes -= len(key) + 64
	}
}

func newExpiries(safeUntil int64, lead time.Duration) expiries {
	return expiries{safeUntil: safeUntil, lead: max(lead, minLead)}
}

func (e *expiries) isNear(at int64) bool { return at < time.Now().Add(2*e.lead).UnixMilli() }

// noteUndeferred notes that a key or a field gets its real expiry.
func (e *expiries) noteUndeferred(at int64) {
	e.safeUntil = min(e.safeUntil, at)
	if e.sweep != nil {
		e.sweep.earliest = min(e.sweep.earliest, at)
	}
}

// stored returns the expiry that a key gets for one of Redis, or for one that it has.
func (e *expiries) stored(key string, at int64) int64 {
	if !isDeferred(at) && !e.isNear(at) {
		e.noteUndeferred(at)
		return at
	}
	e.deferred.add(key)
	if isDeferred(at) {
		return at
	}
	return max(at, 1) + deferral
}

func (e *expiries) forget(keys []string) {
	for _, key := range keys {
		e.deferred.remove(key)
		e.hashes.remove(key)
	}
}

// copied notes that a key has got the value and the expiry of another.
func (e *expiries) copied(from, to string) {
	e.moved = append(e.moved, to)
	if e.hashes.keys[from] {
		e.hashes.add(to)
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
		done, err := f.sweepOn(ctx, e.sweep)
		if err != nil {
			return err
		}
		if done {
			e.safeUntil, e.lead, e.sweep = e.sweep.earliest, max(3*time.Since(e.sweep.began), minLead), nil
		}
	}
	return f.commit(ctx)
}

// sweepOn does a step of a sweep, and reports whether that was the last one.
func (f *follower) sweepOn(ctx context.Context, s *sweep) (done bool, _ error) {
	if s.keysDone {
		return f.deferFields(ctx, s)
	}
	var page []client.Record
	var next []byte
	if err := f.insist(ctx, func() (err error) {
		page, next, err = f.to.page(ctx, nil, s.token)
		return err
	}); err != nil {
		return false, err
	}
	// The record of a hash expires with its last field, so the expiry of the key has to be asked for before it is changed.
	var near []string
	for _, r := range page {
		if at := r.ExpiresAt.UnixMilli(); at > 0 && f.expiries.isNear(at) {
			near = append(near, string(r.Key))
		} else if at > 0 {
			f.expiries.stored(string(r.Key), at)
		}
	}
	if err := f.expiriesOf(ctx, near, f.review); err != nil {
		return false, err
	}
	s.token, s.keysDone = next, len(next) == 0
	return false, f.commit(ctx)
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
	if f.expiries.deferred.overflown {
		return f.insist(ctx, func() error { return f.to.scan(ctx, restore) })
	}
	for keys := range slices.Chunk(slices.Sorted(maps.Keys(f.expiries.deferred.keys)), batchCommands) {
		if err := restore(keys); err != nil {
			return err
		}
	}
	return nil
}
