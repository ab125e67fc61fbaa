package coordinator

import (
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/node/admission"
)

// This file keeps slow replicas from using up the bounds of the coordinator, which would then refuse the writes of all clients. A slow replica
// may not be needed for a quorum, but each write lasts until that replica has replied.

// slowShare: a slow replica gets no further writes while one in so many of the bytes that may be under way are.
const slowShare = 4

// passesOver reports whether a slow node gets a hint instead of the write, like one that is down. That is so if the nodes that are not slow
// can meet the quorum, and either much is under way or the write would probably time out. Its hint would then need a commit of its own.
func (w *replicatedWrite) passesOver(node uint64) bool {
	cfg := &w.c.cfg
	if !cfg.Slow(node) || w.targets != nil || w.isCopy(node) {
		return false
	}
	if w.c.writing.Load() < w.c.inFlightLimit()/slowShare && w.c.diskAllowance(node) < writeTimeout {
		return false
	}
	isQuick := func(n uint64) bool { return cfg.Peers.Alive(n) && !cfg.Slow(n) }
	for _, goal := range w.goals {
		if !goal.MetBy(quorum.First(goal.N).Where(func(i int) bool { return w.slots[i].Live(isQuick) })) {
			return false
		}
	}
	return true
}

// awaitsQuickReplica reports whether a target that is not slow has neither replied nor failed yet.
func (w *replicatedWrite) awaitsQuickReplica() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	waiting := w.mu.Waiting
	for _, n := range writeTargets(w.slots) {
		if w.c.cfg.Slow(n) && !slices.Contains(w.mu.Acked, n) && !slices.Contains(w.mu.Failed, n) {
			waiting--
		}
	}
	return waiting > 0
}

// syncsPerCommit is for how many syncs a commit may wait without a queue: one that is running, one that reserves the clock, and its own.
const syncsPerCommit = 3

// diskAllowance returns how long a call may wait for the slow disk of a node. Admission control and the fair-share window do not count that
// as queueing: syncs take as long for few writes as for many, so holding writes back would only leave fewer to share each sync.
func (c *Coordinator) diskAllowance(node uint64) time.Duration {
	return syncsPerCommit * c.cfg.SlowSyncs(node)
}

// shedLate refuses the waiting changes that would run out of time during their round, if slow disks have let more wait than a round
// takes. Otherwise each round would be filled with the oldest changes, and none of them would get an answer in time.
func (r *proposer) shedLate() {
	c := r.c
	sync := c.cfg.SlowSyncs(c.cfg.Self)
	if sync == 0 || c.queues.length(r.at) <= maxBatched {
		return
	}
	end := time.Now().Add(min(r.known.took+sync, requestTimeout/2)) // after one very slow round, new changes must still have their chance
	for _, late := range c.queues.takeIf(r.at, func(k *keyChange) bool { return k.Step == caspaxos.NoStep && k.deadline.Before(end) }) {
		c.metrics.refused.Inc()
		late.fail(admission.Overloaded(int64(maxBatched), "more writes wait for this key or partition than its slow disks can take in time"))
	}
}

// losesAsSlowNode reports whether the rounds of a partition keep being refused because this node is slow, and another one proposes now. The
// changes that were queued here before that would lose against the quicker node until their deadlines.
func (r *proposer) losesAsSlowNode() bool {
	c, head := r.c, []byte(r.at.key)
	if r.refused < 2 || !c.cfg.Slow(c.cfg.Self) {
		return false
	}
	ns := c.cfg.Fence.Topology().NamespaceByID(r.at.namespace)
	return ns != nil && ns.Partition.IsHead(head) && !c.Proposes(ns, head)
}
