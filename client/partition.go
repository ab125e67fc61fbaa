package client

import (
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// partitionOf returns a key that has the replicas of a range, if that is within one partition, or else nil.
func (c *Client) partitionOf(namespace string, r Range) []byte {
	ns := c.view.Load().topology.Namespace(namespace)
	if ns == nil {
		return nil
	}
	p, within := ns.Partition.OfRange(record.Bounds(r.Prefix, r.Start, r.End))
	if !within {
		return nil
	}
	return partition.HeadKey(p)
}
