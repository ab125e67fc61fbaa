package coordinator

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
)

// Hold makes younger writes of some keys wait until release is called, or for lockTTL. It helps an optimistic transaction that keeps
// losing, and guarantees nothing: the caller must still validate what it reads. age is set by the first call for a transaction.
//
// The locks belong to a transaction with one more key, which is never locked. Otherwise it would have committed, and the first write to meet
// a lock would resolve that. The key is a page of no collection, so users do not see the refusal that aborts the transaction.
func (c *Coordinator) Hold(ctx context.Context, namespace string, keys [][]byte, age *hlc.Timestamp) (release func()) {
	_, ns, err := c.namespace(namespace)
	if err != nil || !ns.HasHeads() || checkKeys("keys", keys) != nil {
		return func() {}
	}
	all := append(topology.Convert(keys, slices.Clone), ns.Partition.PageKey(keys[0], make([]byte, partition.IDBytes), 1))
	for r := c.ownGoroutine(ctx); r.err() == nil; {
		tx := c.readOnlyTxn(r, ns, all, age)
		if tx == nil {
			break
		}
		tx.keys, tx.changes = tx.keys[:len(keys)], tx.changes[:len(keys)]
		votes := topology.Convert(tx.lockAll(r), func(l lockResult) txn.Vote { return l.Vote })
		if !slices.ContainsFunc(votes, txn.Vote.Refuses) {
			return tx.unlockAll
		}
		tx.unlockAll() // an older transaction goes first
	}
	return func() {}
}
