package connect

import (
	"context"
	"fmt"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

// IsEmpty reports whether a namespace is known to have no records.
func (c *Connection) IsEmpty(ctx context.Context, namespace string) bool {
	db, err := c.OpenClient(ctx, c.Timeout)
	if err != nil {
		return false
	}
	defer db.Close()
	for range db.Scan(ctx, client.Range{Limit: 1, KeysOnly: true}, client.Namespace(namespace), client.NoSnapshot()) {
		return false // a record, or an error
	}
	return true
}

// AwaitEpoch waits until all nodes that run have applied an epoch.
func (c *Connection) AwaitEpoch(ctx context.Context, epoch uint64) error {
	behind := func(n *view.Node) bool { return n.Status.GetEpoch() < epoch && n.Down() == "" }
	v, err := Await(ctx, c, behind)
	if late := v.NamesOf(behind); err == nil && len(late) > 0 {
		return fmt.Errorf("%s has not applied epoch %s", late[0], topology.EpochString(epoch))
	}
	return err
}
