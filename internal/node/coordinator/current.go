package coordinator

import (
	"context"
	"strconv"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Current returns the record of a key for a watch, dead or not, once a majority holds it. Its kind is 0 if there is none. It is not
// older than any acknowledged write. An old lock is ended first.
func (c *Coordinator) Current(ctx context.Context, ns *topology.Namespace, key []byte) (record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r := c.ownGoroutine(ctx)
	if ns.Conditional {
		d, err := c.readAfterPush(r, ns, key)
		return d.record, err
	}
	spec, err := quorum.Parse(strconv.Itoa(ns.FeedQuorum()))
	if err != nil {
		return record.Record{}, err
	}
	k, err := c.read(r, readJob{namespace: ns.Name, key: key, quorum: spec, repair: topology.RepairBlocking})
	if err != nil {
		return record.Record{}, err
	}
	if k.namespace.ID != ns.ID {
		return record.Record{}, kverror.AsError(topology.ErrNamespaceNotFound(ns.Name))
	}
	return k.winner, nil
}
