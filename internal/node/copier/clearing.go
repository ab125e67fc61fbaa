package copier

import (
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// A FLUSHDB of many keys is one change: that of the source's range tombstones. The target applies it in the order of the feed, as a step of
// its own (rule 26).

// takesClearings reports whether the target can apply range tombstones. For any other target, they end the feed, and a new one is filled.
func (c *copier) takesClearings() bool {
	return c.source.IsOnePartition() && c.target.IsOnePartition() && c.Topology().Version >= topology.VersionRedis8
}

// isClearing reports whether some records are range tombstones alone.
func (c *copier) isClearing(records []*copied) bool {
	return len(records) == 1 && c.source.HasHeads() && partition.IsTombstonesKey(records[0].Key)
}
