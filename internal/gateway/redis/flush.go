package redis

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// This file serves FLUSHDB and FLUSHALL outside of transactions and scripts. A namespace that is one partition is flushed by one round, and a
// sharded one by one transaction. Any other is scanned, and its keys are deleted page by page.

// hasKeyspace reports whether the rounds of a namespace are an engine.Keyspace.
func hasKeyspace(t *topology.Topology, ns *topology.Namespace) bool {
	return ns != nil && ns.IsKeyspace() && t.Version >= topology.VersionRedis8
}

func (c *call) serveFlush(p *engine.Program, f engine.Footprint) any {
	if !engine.HasFlushSyntax(c.args) {
		return errSyntax
	}
	t := c.cfg.Topology()
	ns := t.Namespace(c.namespace)
	var err error
	if hasKeyspace(t, ns) {
		_, err = c.executeBy([]path{round}, p, f)
	} else {
		err = c.flushByScan(p, f)
	}
	if replaced(err) {
		return c.serveFlush(p, f)
	}
	if err != nil {
		return c.failure(err)
	}
	c.tracked.AnyChanged(c.namespaceID())
	return engine.OK
}

const (
	// flushPatience is how long a flush by scan tries a page again, and flushPause the time between the attempts.
	flushPatience = time.Minute
	flushPause    = 200 * time.Millisecond
	// flushBatchKeys and flushBatchBytes bound the keys that are deleted together.
	flushBatchKeys  = 1000
	flushBatchBytes = 64 << 10
)

// scanFlush is a flush by scan.
type scanFlush struct {
	*call
	// until is the latest version that it deletes.
	until uint64
}

// flushByScan continues if the client leaves: libraries give up after seconds, and half a cache is worse than none.
func (c *call) flushByScan(p *engine.Program, f engine.Footprint) (err error) {
	done, err := c.allowed(func() *kvv1.SessionCall { return c.request(p, f) })
	if err != nil {
		return err
	}
	defer func() { done(err) }()
	defer c.noteForLocalReads(f, nil)
	if c.slots != nil && c.slots.Count() == 0 {
		return nil
	}
	// A write that another node has acknowledged before may be ahead of this node's clock.
	flush := scanFlush{c, uint64(hlc.At(c.cfg.LatestMillis() + 1))}
	ranges := c.database.Ranges()
	if c.def.Name == "flushall" {
		ranges = []database.Range{{}}
	}
	for _, r := range ranges {
		if err := flush.deleteRange(c.stopping, client.Range{Start: r.Start, End: r.End, KeysOnly: true}); err != nil {
			return err
		}
	}
	return nil
}

func (f scanFlush) deleteRange(ctx context.Context, keys client.Range) error {
	var token []byte
	for progressAt := time.Now(); ; {
		records, next, err := f.db().ScanPage(ctx, keys, token, f.ns())
		if err == nil {
			err = f.deletePage(ctx, records)
		}
		switch {
		case err == nil && len(next) == 0:
			return nil
		case err == nil:
			token, progressAt = next, time.Now()
		case !mayPass(err) || time.Since(progressAt) > flushPatience || ctx.Err() != nil:
			return err
		default:
			time.Sleep(flushPause)
		}
	}
}

// mayPass reports whether a failure may be gone in a moment.
func mayPass(err error) bool {
	reason := asError(err).Reason
	if e, ok := errors.AsType[*client.Error](err); ok {
		reason = e.Reason
	}
	return reason != kverror.ReasonBadRequest && reason != kverror.ReasonReadOnly && !errors.Is(err, client.ErrNamespaceNotFound)
}

func (f scanFlush) deletePage(ctx context.Context, records []client.Record) error {
	records = slices.DeleteFunc(records, func(r client.Record) bool {
		isOfAnotherMaster := f.slots != nil && !f.slots.HasKey(r.Key)
		return isOfAnotherMaster || r.Version.Timestamp > f.until || database.IsOfFunctions(r.Key)
	})
	for len(records) > 0 {
		n, size := 1, len(records[0].Key)
		for ; n < min(len(records), flushBatchKeys) && size+len(records[n].Key) <= min(flushBatchBytes, f.cfg.Topology().Settings.MaxBatchBytes); n++ {
			size += len(records[n].Key)
		}
		if err := f.deleteBatch(ctx, records[:n]); err != nil {
			return err
		}
		records = records[n:]
	}
	return nil
}

// deleteBatch deletes some records, unless their keys have been written since.
func (f scanFlush) deleteBatch(ctx context.Context, records []client.Record) error {
	if !f.conditional() {
		keys := topology.Convert(records, func(r client.Record) []byte { return r.Key })
		return f.cfg.DeleteUpTo(ctx, f.namespace, keys, hlc.Timestamp(f.until))
	}
	results, err := f.db().Batch(ctx, topology.Convert(records, func(r client.Record) client.Operation {
		return client.Operation{Key: r.Key, Delete: true, If: client.IfVersion(r.Version)}
	}), f.ns())
	for _, r := range results {
		if err == nil && !errors.Is(r.Err, client.ErrConflict) {
			err = r.Err
		}
	}
	return err
}
