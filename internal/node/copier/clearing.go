package copier

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A FLUSHDB of many keys is one change for each shard of the source: that of its range tombstones. All have the same version and clear the
// same ranges. So the target applies the first one to all its own shards, in the order of the feed, as a step of its own (rule 26).

// takesClearings reports whether the target can apply range tombstones. For any other target, they end the feed, and a new one is filled.
func (c *copier) takesClearings() bool {
	return c.source.IsKeyspace() && c.target.IsKeyspace() && c.Topology().Version >= topology.VersionRedis8
}

// isClearing reports whether some records are range tombstones alone.
func (c *copier) isClearing(records []*copied) bool {
	return len(records) == 1 && c.source.HasHeads() && partition.IsTombstonesKey(records[0].Key)
}

// clear applies range tombstones of the source to each shard of the target. The shards take turns, so that their ballots ascend. A watch of a
// standby sends a list at the first of them and continues from that ballot, and would miss a concurrent round with a lower one.
func (c *copier) clear(ctx context.Context, tombstones *copied) error {
	for _, head := range c.target.Partition.Heads() {
		own := proto.CloneOf(tombstones)
		own.Key = partition.TombstonesKey(head)
		if err := c.store(ctx, []*copied{own}, false); err != nil {
			return err
		}
	}
	return nil
}
