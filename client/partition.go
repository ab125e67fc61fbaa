package client

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// partitionOf returns a key that has the replicas of a range, if that is within one partition, or else nil. It refuses the option Reverse
// in a namespace without a partition rule: such a cluster may have nodes of older versions, which would ignore it.
func (c *Client) partitionOf(ctx context.Context, cc *callConfig, r Range) ([]byte, error) {
	ns := c.view.Load().topology.Namespace(cc.namespace)
	if cc.reverse && (ns == nil || !ns.Partition.Groups()) {
		ctx, cancel := c.withDeadline(ctx)
		defer cancel()
		t, err := c.update(ctx)
		if err != nil {
			return nil, err
		}
		if ns = t.Namespace(cc.namespace); ns != nil && !ns.Partition.Groups() {
			return nil, publicError(kverror.AsError(ns.ErrNoPartition()), "", false)
		}
	}
	if ns != nil {
		if p, within := ns.Partition.OfRange(record.Bounds(r.Prefix, r.Start, r.End)); within {
			return partition.HeadKey(p), nil
		}
	}
	return nil, nil
}
