package feed

import (
	"cmp"
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file verifies doubtful expiries (rules 24 and 26).

// hasExpired reports whether a value was the record of its key until its expiry. The logs have closed a time that is no earlier.
func (s *Service) hasExpired(ctx context.Context, o origin, ns *topology.Namespace, e *expiry, closed hlc.Timestamp) (bool, error) {
	s.metrics.readFirst.Inc()
	current, err := s.readUnlocked(ctx, ns, []byte(e.key))
	switch written := current.Written(); {
	case err != nil:
		return false, err
	case written == e.version && current.Kind == record.Value:
		return current.ExpiresAt == e.millis, nil
	case written == e.version: // a lock has found the value expired, but perhaps at another time
	case current.Kind != 0 && written.Latest() < e.time() && !written.IsZero():
		return false, nil
	}
	return s.logShowsExpiry(ctx, o, ns, e, closed, max(s.now(), current.Version.Latest()))
}

// readUnlocked returns the record of a key, once no large program has its partition.
func (s *Service) readUnlocked(ctx context.Context, ns *topology.Namespace, key []byte) (record.Record, error) {
	for {
		current, err := s.cfg.Current(ctx, ns, key, kvv1.Fallback_FALLBACK_COMPLETE)
		if !kverror.IsBusy(err) || !chans.Await(ctx, time.After(retryBackoff)) {
			return current, err
		}
	}
}

// logShowsExpiry is hasExpired for a key that has been written or collected since the expiry. It returns a gapError if the logs cannot tell.
// The key was read at a time, by which no program had its partition.
func (s *Service) logShowsExpiry(ctx context.Context, o origin, ns *topology.Namespace, e *expiry, closed, read hlc.Timestamp) (bool, error) {
	span := logSpan{origin: o, keys: selectionOfKey(e.key), after: min(e.version.Time, e.time()) - 1, needed: e.time() - 1, until: max(closed, e.time())}
	fate := expiryFate{of: e, locks: lockedTimes{rule: ns.Partition}}
	span.goesOn = func(t hlc.Timestamp) bool { return t < read && fate.awaitsProgram() }
	after, err := s.readLog(ctx, ns, span, fate.see)
	if after >= e.time() {
		return false, &gapError{begins: after, needed: e.time()}
	}
	switch {
	case err != nil || fate.isCancelled():
		return false, err
	case ns.Conditional && fate.shown:
		return true, nil
	case after < e.version.Time: // a round that has failed leaves its record on a minority, and no change
		return !ns.Conditional, nil
	case e.confirmed || s.hasMajority(ctx, o, e):
		return true, nil
	}
	// The value may have been replaced before the logs begin.
	return false, cmp.Or(ctx.Err(), error(&gapError{begins: after, needed: e.version.Time}))
}

// hasMajority reports whether a majority of the replicas had a value until its expiry, by a search of its key on all of them.
func (s *Service) hasMajority(ctx context.Context, o origin, e *expiry) bool {
	t, ns, err := s.logOf(o)
	if err != nil {
		return false
	}
	poll := &search{Service: s, origin: o, keys: selectionOfKey(e.key), position: hlc.Max, newest: hlc.Max, found: newExpiryQueue(e.deadline, s.expiryRoom)}
	poll.found.limit = deadlineAfter(e.time())
	asked := &expiry{deadline: e.deadline, version: e.version, votes: e.votes}
	poll.found.add(asked)
	for slot, replica := range t.Slots(e.vnode, ns.N) {
		if replica.Read != 0 && s.cfg.Peers.Alive(replica.Read) {
			_, _ = poll.searchReplica(ctx, t, ns, e.vnode, slot, replica.Read) // a replica that fails gives no vote
		}
		if asked.votes.Len() >= quorum.Majority.Need(ns.N) {
			return true
		}
	}
	return false
}

func selectionOfKey(key string) selection {
	return selection{start: []byte(key), end: []byte(key + "\x00")}
}

// expiryFate finds out from the changes of its key whether an expiry was cancelled. A late change may repeat a write after its successors.
type expiryFate struct {
	of    *expiry
	locks lockedTimes
	// shown is set once a change has had the value with this expiry. replaced is set by another value, a deletion or a flush.
	shown, replaced bool
	// In a conditional namespace, a value keeps its version when it gets another expiry. latest is the time of the last change with that
	// version, and retimed says that this one has cancelled the expiry.
	latest  hlc.Timestamp
	retimed bool
}

func (f *expiryFate) see(c *change) {
	e, write := f.of, *c
	if c.moved {
		write.at = c.version.Latest()
	}
	f.locks.see(c)
	if lock, isLocked := f.locks.around(e); isLocked && c.at <= lock.released {
		write.at = min(write.at, lock.taken)
	}
	if string(c.Key) != e.key {
		f.replaced = f.replaced || (partition.IsTombstonesKey(c.Key) && len(clearedBy(&write, []*expiry{e})) > 0)
		return
	}
	hasExpiry := c.version == e.version && c.expiresAt == e.millis
	f.shown = f.shown || hasExpiry
	cancels := !hasExpiry && e.cancelledBy(&write)
	switch {
	case c.version != e.version || c.averted != 0:
		f.replaced = f.replaced || cancels
	case c.at >= f.latest && (hasExpiry || cancels):
		f.latest, f.retimed = c.at, cancels
	}
}

// awaitsProgram reports whether a large program may still cancel the expiry.
func (f *expiryFate) awaitsProgram() bool {
	lock, isLocked := f.locks.around(f.of)
	return isLocked && lock.released == hlc.Max && !f.replaced
}

func (f *expiryFate) isCancelled() bool { return f.replaced || f.retimed }
