package coordinator

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// expiryWindow is how near a time and an expiry may be for nodes to disagree on which is later, in milliseconds. Their
// wall clocks differ by at most twice replica.MaxOffset, and versions from other nodes move a clock further ahead.
const expiryWindow = 2 * replica.MaxFirstHandAhead

// expiresNear reports whether the clocks of nodes may disagree on whether a record has expired.
func expiresNear(rec record.Record, nowMillis int64) bool {
	return rec.ExpiresAt != 0 && max(rec.ExpiresAt-nowMillis, nowMillis-rec.ExpiresAt) <= expiryWindow && !mutant.On("expiry-by-the-reader")
}

// rereads is how often a read begins again because the key was written while its old value expired.
const rereads = 3

// evaluateExpiry returns by which time a client is told whether what a read found has expired, not before now. Mostly that is
// now. Near the expiry, what one client has been told to be expired must not be there for a later one that asks a node
// whose clock is behind. So a majority of the replicas first moves its clocks to the time, and if one of them is later
// already, that counts. Rule 11 of package caspaxos is the same for conditional namespaces. A read of one region does without,
// since it must not wait for the others.
//
// The result of the read is another one if the key was written meanwhile: it may never have been without a value.
func (c *Coordinator) evaluateExpiry(r *run, res *keyRead, now int64) (*keyRead, int64, error) {
	for tries := 0; expiresNear(res.winner, now) && res.goal.Counted() == quorum.First(res.goal.N); {
		f, err := c.moveClocks(r, res, now)
		if err != nil {
			majority := quorum.Majority.Need(res.namespace.N)
			if res.goal.Need < majority || kverror.AsError(err).Reason == kverror.ReasonClockSkew {
				break // such a read promises less, and needs no majority; or the clocks are off by more than the window
			}
			return nil, 0, err
		}
		latest := max(now, f.Clock.Millis())
		switch {
		case res.winner.IsLive(latest):
			return res, latest, nil
		case record.CompareHeaders(f.Record, res.winner) > 0 && tries < rereads:
			tries++
			if res, err = c.read(r, res.job); err != nil {
				return nil, 0, err
			}
		case !res.winner.IsLive(now):
			return res, now, nil
		}
		now = latest
	}
	return res, now, nil
}

// moveClocks moves the clocks of a majority of a key's replicas to a time, unless they are later. It returns what these
// replicas hold, and the latest clock.
func (c *Coordinator) moveClocks(r *run, res *keyRead, now int64) (f caspaxos.Found, err error) {
	timeout := time.Until(r.deadline)
	if res.goal.Need < quorum.Majority.Need(res.namespace.N) {
		timeout = slowRead
	}
	err = r.within(timeout, func() error {
		return retryOnStaleEpoch(r, func() error {
			t, ns, err := c.namespace(res.job.namespace)
			if err != nil {
				return err
			}
			p, err := c.newPreparePhase(r, t, ns, res.job.key, record.Version{}, hlc.At(now), res.trace)
			if err != nil {
				return err
			}
			p.wantsValue = false
			if err := p.collect(); err != nil {
				return err
			}
			f = p.Found()
			return nil
		})
	})
	return f, err
}
