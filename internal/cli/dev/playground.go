package dev

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/cli/playground"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// addPlayground gives a new cluster its playground, and reports whether the cluster has one. The cluster works without it, so a
// failure is only a warning, and the next start tries again.
func (d *Commands) addPlayground(ctx context.Context, cluster *devcluster.Cluster) (has bool, _ error) {
	if !cluster.Settings().Playground {
		return false, nil
	}
	c, err := asOrchestrator(cluster)
	if err != nil {
		return false, err
	}
	pending, err := cluster.PlaygroundPending()
	if err != nil {
		return false, err
	}
	if !pending {
		t, err := c.Topology(ctx)
		return err == nil && t.Playground() != nil && t.Playground().Feed.On(), ctx.Err() // it may have been dropped
	}
	if err := playground.Create(ctx, c, cluster.Settings().Database0 == topology.PlaygroundNamespace); err != nil {
		if ctx.Err() == nil {
			d.Term.Warn("the namespace %s is not ready, and the next start of the cluster tries again: %s", topology.PlaygroundNamespace, err)
		}
		return false, ctx.Err()
	}
	return true, cluster.NotePlayground(ctx)
}
