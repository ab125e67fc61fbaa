package handoff

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/changelog"
	"github.com/kvasirdb/kvasir/internal/hlc"
	"github.com/kvasirdb/kvasir/internal/mutant"
	"github.com/kvasirdb/kvasir/internal/storage"
	"github.com/kvasirdb/kvasir/internal/topology"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// logCopy gives a vnode that is filled the rows of its sources' logs of changes. Otherwise no log would have the writes of the
// evening once all machines have been replaced in a night.
type logCopy struct {
	*Filler
	topology  *topology.Topology
	job       job
	namespace *topology.Namespace
	// begins is the latest time at which the log of a source begins.
	begins hlc.Timestamp
}

// log returns this node's log, or nil if there is nothing to copy.
func (c *logCopy) log() (*storage.Log, error) {
	if !c.namespace.Feed.On() || c.job.slot < 0 {
		return nil, nil
	}
	log, err := c.cfg.Log(c.namespace)
	if err != nil {
		return nil, localError{err}
	}
	return log, nil
}

// copyFrom copies all rows of a source. It comes after the records, so that none of these lacks its row.
func (c *logCopy) copyFrom(ctx context.Context, source uint64) error {
	log, err := c.log()
	for after := uint64(0); log != nil; {
		reply, err := c.call(ctx, source, &replicav1.Call{Epoch: c.topology.Epoch, Operation: &replicav1.Call_Changes{Changes: &replicav1.Changes{
			Namespace: c.namespace.ID, Vnodes: []uint32{c.job.Vnode}, After: after, LimitBytes: batchBytes,
		}}})
		if err != nil {
			return err
		}
		res := reply.GetChanges()
		for _, b := range res.GetBegins() {
			c.begins = max(c.begins, hlc.Timestamp(b))
		}
		if c.cfg.Store.Disk.Short() { // the space is for records
			c.begins = max(c.begins, c.cfg.Now())
			return nil
		}
		if err := c.store(ctx, log, res.GetRows()); err != nil {
			return err
		}
		if after = res.GetCut(); after == 0 {
			break
		}
	}
	return err
}

func (c *logCopy) store(ctx context.Context, log *storage.Log, page []*replicav1.Row) (err error) {
	if len(page) == 0 || mutant.On("feed-copy") {
		return nil
	}
	rows, size := make([]*changelog.Row, len(page)), 0
	for i, r := range page {
		if rows[i], err = changelog.Decode(c.job.Vnode, hlc.Timestamp(r.GetTime()), r.GetKey(), r.GetContent()); err != nil {
			return err
		}
		size += len(r.GetKey()) + len(r.GetContent())
	}
	if err = c.pace(ctx, size); err == nil {
		err = log.Add(rows)
	}
	if err != nil {
		return localError{err}
	}
	return nil
}

// finish notes where the log of the vnode begins, once it has the rows of so many sources. If replicas were given up for lost, these
// were too few, and it begins now.
func (c *logCopy) finish(sources int) error {
	log, err := c.log()
	if log == nil {
		return err
	}
	if c.job.Keep {
		c.begins = max(c.begins, log.Begins(c.job.Vnode))
	}
	if !c.job.old && sources < c.sourcesWanted(c.job, c.namespace) {
		c.begins = max(c.begins, c.cfg.Now())
	}
	return log.Copied(c.job.Vnode, c.begins)
}
