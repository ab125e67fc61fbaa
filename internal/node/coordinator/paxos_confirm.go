package coordinator

import (
	"context"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file has what the coordinator does for the pending keys of snapshots: see rules 1, 2 and 5 of internal/core/snapshot/DESIGN.md.

// The confirmations for a node are sent together, after confirmDelay or once there are maxConfirmations.
const (
	confirmDelay     = 100 * time.Millisecond
	maxConfirmations = 256
)

// confirmations has the ballots that are yet to be confirmed to each node.
type confirmations struct {
	mu      sync.Mutex
	ballots map[uint64][]uint64
	// timer is nil while there are none.
	timer *time.Timer
}

// confirmDecision tells the replicas that they need no longer list the key of a round which has succeeded.
func (o *paxosRound) confirmDecision() {
	p := o.prepare
	if !o.wrote || snapshot.IsUnfinished(o.next) || p.topology.Version < topology.VersionSnapshots {
		return
	}
	// A head drops rows only once the copies have them.
	copiesHaveIt := o.atCopies || p.namespace.HasHeads() || len(p.topology.Copies(p.vnode, p.namespace.ID)) == 0
	if copiesHaveIt {
		o.write.confirm(o.ballot().Time)
	}
}

// confirm confirms a ballot to the nodes that have accepted it, and to the others once they have. An earlier confirmation would find nothing.
func (w *replicatedWrite) confirm(ballot hlc.Timestamp) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.confirmed = ballot
	w.c.queueConfirmation(ballot, w.mu.Acked...)
}

func (c *Coordinator) queueConfirmation(ballot hlc.Timestamp, nodes ...uint64) {
	q := &c.confirmations
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.timer == nil {
		q.ballots, q.timer = map[uint64][]uint64{}, time.AfterFunc(confirmDelay, c.sendConfirmations)
	}
	for _, node := range nodes {
		q.ballots[node] = append(q.ballots[node], uint64(ballot))
		if len(q.ballots[node]) == maxConfirmations {
			q.timer.Reset(0)
		}
	}
}

func (c *Coordinator) sendConfirmations() {
	q := &c.confirmations
	q.mu.Lock()
	ballots := q.ballots
	if q.timer != nil {
		q.timer.Stop()
	}
	q.ballots, q.timer = nil, nil
	q.mu.Unlock()
	for node, times := range ballots {
		call := &replicav1.Call{Operation: &replicav1.Call_Confirm{Confirm: &replicav1.Confirm{Incarnation: c.cfg.Self, Times: times}}}
		_ = c.cfg.Peers.Go(node, call, time.Now().Add(writeTimeout), func(*replicav1.Reply, error) {}) // otherwise the replica completes the keys itself
	}
}

// DecidedVersion returns the version of the record that is decided for a key or a head, or zero if it has none.
func (c *Coordinator) DecidedVersion(ctx context.Context, ns *topology.Namespace, register []byte) (record.Version, error) {
	d, err := c.readIn(c.ownGoroutine(ctx), ns, register)
	return d.record.Version, err
}

// CompletePending does for a key that stays pending what its proposer has left undone. It reports whether the key need no longer be listed.
// REQUIRES: the version of the key is that of this node's record, or a later one.
func (c *Coordinator) CompletePending(ctx context.Context, key storage.PendingKey) (done bool, _ error) {
	t := c.cfg.Fence.Topology()
	ns := t.NamespaceByID(key.Namespace)
	if ns == nil {
		return true, nil
	}
	var d decision
	var err error
	if ns.IsRow(key.Key) {
		d, err = c.readIn(c.ownGoroutine(ctx), ns, key.Key)
	} else {
		var copies []uint64
		for _, copied := range t.Copies(key.Vnode, ns.ID) {
			if copied.State.Awaited() {
				copies = append(copies, copied.Node)
			}
		}
		d, err = c.settleOn(ctx, ns.ID, key.Key, key.Version, copies)
	}
	if err != nil || !snapshot.IsUnfinished(d.record) {
		return err == nil, err
	}
	return false, c.cleanupTxn(c.ownGoroutine(ctx), ns, key.Key)
}
