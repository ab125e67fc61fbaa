package coordinator

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/slowlog"
)

// proposer applies the changes of one key or partition, round after round, until none waits.
type proposer struct {
	run
	at      namespacedKey
	changes []*keyChange
	// rounds counts those since changes were taken from an empty queue. refused counts the ones among them that lost against
	// others, failed those that failed in another way.
	rounds, refused, failed int
	// began is when the last round did.
	began time.Time
	// wrote is set if the last round has written something, and so has waited.
	wrote bool
	// filledBy is the last request that the last round has executed, if it has postponed others.
	filledBy record.Transaction
	register register
	// known outlasts the proposer, if it is worth its memory.
	known *knownRegister
}

// submit queues a change for a Paxos round of its key, or of the key's partition. It does not block.
func (c *Coordinator) submit(ns *topology.Namespace, key []byte, change *keyChange) {
	change.Key, change.namespace = key, ns.Name
	change.spent, change.submittedAt, change.blockedAt = slowlog.Times{}, time.Now(), time.Time{}
	register := partition.CoordinatorKey
	if !change.crosses {
		register = ns.RegisterOf(key)
	}
	if !c.forward(ns, register, change) {
		c.enqueue(ns, register, change)
	}
}

// enqueue queues a change at this node, or fails it if too much waits.
func (c *Coordinator) enqueue(ns *topology.Namespace, register []byte, change *keyChange) {
	at := namespacedKey{ns.ID, string(register)}
	crosses := ns.HasHeads() && bytes.Equal(register, partition.CoordinatorKey)
	if crosses && change.isStatusQuery() {
		c.answerStatus(change)
	} else if err := c.backlog.enter(at, change, c.inFlightLimit()); err != nil {
		c.metrics.refused.Inc()
		change.fail(err)
	} else if crosses {
		c.coordinate(ns, change)
	} else if c.queues.enqueue(at, change) {
		c.serveQueue(ns, at)
	}
}

// serveQueue starts the run that serves the queue of a key.
func (c *Coordinator) serveQueue(ns *topology.Namespace, at namespacedKey) {
	c.background.Add(1)
	r := &proposer{at: at, wrote: true, register: keyRegister{}, known: c.known.get(at)}
	if ns.Partition.IsHead([]byte(at.key)) {
		r.register = &partitionRegister{proposer: r, ns: ns, flushedAt: time.Now()}
	}
	r.start(c, context.Background(), time.Time{}, r)
}

func (r *proposer) serve(*run) {
	for {
		if prune := r.register.whileIdle(); prune != nil {
			r.changes = []*keyChange{prune}
			if !r.register.isLocked() {
				r.changes = append(r.changes, r.c.queues.take(r.at, r.changes)...)
			}
		} else if r.changes = r.c.queues.take(r.at, nil); len(r.changes) == 0 {
			return
		}
		if !r.wrote {
			r.moveToPool() // where this node has the only replica, all could have happened while its caller waits
		}
		r.rounds, r.refused, r.failed, r.began = 0, 0, 0, time.Time{}
		if r.known.contendedRounds > 0 { // they have a turn first
			r.known.contendedRounds--
			r.deadline = r.lastDeadline()
			r.backoff(yieldShift)
		}
		for len(r.changes) > 0 {
			if err := retryOnStaleEpoch(&r.run, r.round); err != nil && !r.register.recovers(err) {
				r.handleFailure(err)
			}
			r.register.afterRound()
			r.shedLate()
			if len(r.changes) > 0 {
				r.changes = append(r.changes, r.c.queues.take(r.at, r.changes)...)
				r.rotate()
			}
		}
		r.c.rounds.count.Observe(float64(r.rounds))
	}
}

// rotate moves the steps of the transaction that has filled the last round behind the other changes. Each step writes its whole row, so a
// small request that names 100 large values would otherwise take 100 rounds in a row, and as many again to end its locks.
func (r *proposer) rotate() {
	if r.filledBy == (record.Transaction{}) {
		return
	}
	var others, steps []*keyChange
	for _, c := range r.changes {
		if c.Transaction == r.filledBy {
			steps = append(steps, c)
		} else {
			others = append(others, c)
		}
	}
	r.changes, r.filledBy = append(others, steps...), record.Transaction{}
}

func (r *proposer) answered() { r.c.background.Done() }

// lastDeadline returns when the time of the last change is over.
func (r *proposer) lastDeadline() (last time.Time) {
	for _, c := range r.changes {
		if c.deadline.After(last) {
			last = c.deadline
		}
	}
	if r.register.isLocked() { // the round is not for these changes
		return time.Now().Add(requestTimeout)
	}
	return last
}

// expire answers the changes whose time is over, or whose namespace was dropped or has another name now.
func (r *proposer) expire(ns *topology.Namespace) {
	now := time.Now()
	r.changes = slices.DeleteFunc(r.changes, func(c *keyChange) bool {
		switch {
		case now.After(c.deadline) && r.refused > 0 && !c.Sent:
			c.fail(errContended(r.refused))
		case c.obsolete(now):
			c.fail(context.DeadlineExceeded)
		case ns == nil || c.namespace != "" && c.namespace != ns.Name:
			c.fail(kverror.AsError(topology.ErrNamespaceNotFound(c.namespace)))
		case c.Verb == caspaxos.Copy && !takesCopies(ns, c.term):
			c.fail(errOtherTerm)
		case r.c.cfg.Fence.Topology().FilledByJoins(ns) && !mutant.On("round-among-joins"):
			c.fail(errFilledByJoins)
		case c.isLate():
			c.fail(tooLate(c.startBy))
		default:
			return false
		}
		return true
	})
}

// maxRefused is how many rounds may be refused before a change fails that no replica can have accepted.
const maxRefused = 64

func errContended(refused int) error {
	return kverror.Errorf(codes.Aborted, kverror.ReasonContended, "other writes of the key were ahead in %d rounds: nothing was written, try again", refused).RetryIn(20 * time.Millisecond)
}

// handleFailure decides what to do after a round without a result: another one follows, unless the changes are answered.
func (r *proposer) handleFailure(err error) {
	c := r.c
	e := kverror.AsError(err)
	switch {
	case err == errProposalTooLarge, err == errChainBroken, err == errLateBallot, err == errEarlyBallot:
		return
	case kverror.NewerEpoch(err) > 0:
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonEpochAhead, "this node cannot fetch epoch %s: %s", topology.EpochString(kverror.NewerEpoch(err)), err)
	case e.Reason == kverror.ReasonBelowPromise:
		c.rounds.refusals.WithLabelValues("promise").Inc()
		r.refused++
		r.known.contendedRounds = contentionRounds
		promise := hlc.Timestamp(e.Promise)
		if jerr := c.cfg.Clock.CheckAhead(promise); jerr != nil {
			err = jerr
			break
		}
		if jerr := advanceClock(&r.run, promise); jerr != nil {
			err = jerr
			break
		}
		if r.losesAsSlowNode() {
			err = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "this node is slow, and another one now runs the rounds of the partition")
			break
		}
		if r.refused%maxRefused == 0 {
			r.failIf(func(c *keyChange) bool { return !c.Sent }, errContended(r.refused))
		}
		r.backoff(min(r.refused/3, retryShift))
		return
	case e.Reason == kverror.ReasonOutcomeUnknown:
		// The next round finds out.
		r.failed++
		if r.failed < 4 {
			r.backoff(retryShift)
			return
		}
	}
	if e.Reason == kverror.ReasonReadFailed { // in the terms of a write: none was begun
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "%s: nothing was written", e.Message)
	}
	r.failIf(func(*keyChange) bool { return true }, err)
}

func (r *proposer) failIf(which func(*keyChange) bool, err error) {
	r.changes = slices.DeleteFunc(r.changes, func(c *keyChange) bool {
		if which(c) {
			c.fail(err)
			return true
		}
		return false
	})
}

const (
	// minBackoff is the longest pause after a first refusal, at least. Where replicas are far away, it is as long as a
	// round takes.
	minBackoff = 500 * time.Microsecond
	// maxBackoff leaves a request time for another round where rounds take seconds.
	maxBackoff = 2 * time.Second
	// contentionRounds is for how many rounds a node lets others have their turn after it met one. They have to get it
	// before their requests are forgotten (caspaxos.MaxRequests).
	contentionRounds = 8
	// contentionTime is the pause after which they have had it.
	contentionTime = 20 * time.Millisecond
)

// How long pauses are, as powers of 2 of the time of a round. A node that has just written lets others go first, so that
// no node waits until its requests are forgotten.
const (
	retryShift = 2
	yieldShift = 3
)

// backoff waits for a random time, so that one of several nodes gets through.
func (r *proposer) backoff(shift int) {
	round := minBackoff
	if !r.began.IsZero() {
		round = max(round, time.Since(r.began))
	}
	r.sleep(rand.N(min(round<<shift, maxBackoff)))
}

// round makes one round, and answers the changes that have an outcome then. Its outcomes are in the order of the changes, so
// none of these may leave before.
func (r *proposer) round() error {
	r.deadline = r.lastDeadline()
	if err := r.register.awaitRoom(); err != nil {
		return err
	}
	t := r.c.cfg.Fence.Topology()
	ns := t.NamespaceByID(r.at.namespace)
	if r.expire(ns); len(r.changes) == 0 {
		return nil
	}
	r.deadline = r.lastDeadline()
	r.rounds++
	o, err := r.newRound(t, ns)
	if err == nil {
		err = o.execute()
	}
	r.chargeChanges()
	if _, stale := err.(*staleError); stale {
		r.c.rounds.refusals.WithLabelValues("epoch").Inc()
	}
	return err
}

// blockOn makes a change wait for the end of the lock that it has met.
func (r *proposer) blockOn(ns *topology.Namespace, change *keyChange, o caspaxos.Outcome) {
	c, locked := r.c, namespacedKey{ns.ID, string(o.LockedKey)}
	change.trace.waits(o.Lock)
	change.blockedAt = time.Now()
	c.resolveBatcher.flush(o.Lock.Transaction, true)
	if roundTime := time.Since(r.began); c.queues.block(locked, change, o.Lock) {
		c.detach(func(r *run) { c.waitAndResolveLock(r, ns, locked, roundTime) })
	}
}
