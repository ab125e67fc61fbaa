package coordinator

import (
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/twophase"
)

// This file has what the proposer of a partition does while a transaction across partitions holds its lock. The numbers of rules are those of
// internal/core/twophase/DESIGN.md.

const (
	// holderPatience is how long a proposer waits for the end of a lock before it looks into that, and holderRounds the same in rounds.
	holderPatience = 100 * time.Millisecond
	holderRounds   = 8
	// statusTimeout is how long a coordinator may take to say that it runs a transaction.
	statusTimeout = time.Second
)

// noteHolder notes the transaction that holds the lock after a decided round.
func (h *partitionRegister) noteHolder() {
	holder := h.rows.Holder()
	if holder != nil && (h.holder == nil || holder.ID != h.holder.ID) {
		h.pollAt = time.Now().Add(h.patience())
	}
	if h.holder = holder; holder != nil {
		h.prunes = 0
	}
}

func (h *partitionRegister) patience() time.Duration {
	return min(max(holderPatience, holderRounds*h.known.took), requestTimeout/2)
}

func (h *partitionRegister) admits(c *keyChange) bool { return h.holder.Admits(&c.Change) }

// setAside returns the changes that a round has postponed to the queue, where the step that ends the lock can pass them.
func (h *partitionRegister) setAside() {
	r := h.proposer
	if h.holder == nil || h.locked || slices.ContainsFunc(r.changes, h.admits) {
		return
	}
	r.c.queues.putBack(r.at, slices.DeleteFunc(r.changes, (*keyChange).isPrune))
	r.changes = nil
}

// awaitStep is whileIdle while there is a holder. It returns nil once a step can run, or the proposer has no more to do with the lock.
// After its patience, it returns a change for a round that finds out whether another proposer has ended the lock.
func (h *partitionRegister) awaitStep() *keyChange {
	r := h.proposer
	for time.Now().Before(h.pollAt) {
		if r.c.queues.isFirst(r.at, &r.run, h.admits) {
			return nil
		}
		r.wait(h.pollAt)
	}
	h.pollAt = time.Now().Add(holderPatience)
	isStopping := r.c.cfg.Refuse() != nil
	if !isStopping { // the steps of a recovery would start this proposer again
		h.checkHolder()
	}
	if isStopping || !r.c.Proposes(h.ns, []byte(r.at.key)) { // the lock would often be taken again before a round of this node
		h.refuse(func(c *keyChange) bool { return !h.admits(c) }, unavailable(errors.New("the shard is locked, and another node runs its rounds now")))
		h.holder, h.open = nil, false
		return nil
	}
	soon := time.Now().Add(busyNotice)
	h.refuse(func(c *keyChange) bool { return !h.admits(c) && (c.mayNotWait(0) || c.deadline.Before(soon)) }, errBusy())
	r.c.queues.putBack(r.at, r.c.queues.takeIf(r.at, h.admits))
	if h.prunes == maxPrunes { // its rounds fail, as will those of the changes that wait
		h.holder = nil
		return nil
	}
	h.prunes++
	return r.emptyChange(requestTimeout)
}

// mayNotWait reports whether a change is a step that locks the partition, and has waited for some time (rule 10).
func (c *keyChange) mayNotWait(patience time.Duration) bool {
	locks := c.Step == caspaxos.Lock && partition.IsStep(&c.Change)
	return locks && time.Since(c.submittedAt) >= patience && !mutant.On("lock-waits-long")
}

func (h *partitionRegister) refuse(which func(*keyChange) bool, err error) {
	for _, c := range h.c.queues.takeIf(h.at, which) {
		c.fail(err)
	}
}

// checkHolder ends the lock in the background, unless its coordinator says that it still runs the transaction (rule 6).
func (h *partitionRegister) checkHolder() {
	c, ns, head, holder := h.c, h.ns, []byte(h.at.key), h.holder
	at := namespacedKey{ns.ID, string(partition.HolderKey(head))}
	if !c.resolved.beginCleanup(at) {
		return
	}
	c.detach(func(r *run) {
		defer c.resolved.endCleanup(at)
		if c.isRunning(r, ns, holder) {
			return
		}
		c.rounds.ended.WithLabelValues("recovered").Inc()
		_ = twophase.Recover(func(steps ...caspaxos.Change) []twophase.Result { // after a failure, the next poll tries again
			results, _ := c.takeSteps(r, ns, steps)
			return results
		}, head, holder)
	})
}

func (c *Coordinator) isRunning(r *run, ns *topology.Namespace, holder *partition.Holder) bool {
	if holder.Coordinator == c.cfg.Self {
		return c.cross.runs(holder.ID)
	}
	if !c.cfg.Peers.Alive(holder.Coordinator) {
		return false
	}
	r.deadline = time.Now().Add(statusTimeout + c.diskAllowance(holder.Coordinator))
	query := &keyChange{Change: caspaxos.Change{Verb: caspaxos.Check, Transaction: record.Transaction{ID: holder.ID}}, named: true}
	d, err := c.proposeAt(r, holder.Coordinator, ns, partition.CoordinatorKey, query)
	return err == nil && d.Verdict == caspaxos.Locked
}

// answerStatus answers the query of isRunning.
func (c *Coordinator) answerStatus(query *keyChange) {
	verdict := caspaxos.Aborted
	if c.cross.runs(query.ID) {
		verdict = caspaxos.Locked
	}
	query.answer(decision{Outcome: caspaxos.Outcome{Verdict: verdict}}, nil)
}
