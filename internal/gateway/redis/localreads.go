package redis

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/localread"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// LocalReader answers reads without a round trip: see coordinator.Coordinator.
type LocalReader interface {
	Proposes(ns *topology.Namespace, key []byte) bool
	RunLocally(ctx context.Context, ns *topology.Namespace, keys [][]byte, program []byte, commands int, session *localread.Session) ([]byte, error)
	NoteWrite(ns *topology.Namespace, keys [][]byte, at hlc.Timestamp, session *localread.Session)
}

// neverLocal are the traits of commands that stay linearizable in every namespace.
const neverLocal = engine.Writes | engine.Script | engine.Libraries | engine.Blocks | engine.Connection | engine.Channels | engine.AllKeys | engine.Counts

// readLocally runs a program that may be stale at this node, if it is the proposer. Otherwise it reports that the program needs its usual path.
func (c *call) readLocally(p *engine.Program, f engine.Footprint) (r engine.Result, served bool, err error) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.LocalReads || !ns.HasHeads() || ns.HasStandbyView() || len(f.Keys) == 0 || f.Any.Has(neverLocal) {
		return r, false, nil
	}
	// A transaction decides by what it reads after WATCH. A client that caches would keep a stale value after its invalidation.
	reliesOnReads := p.Multi || c.hasTransaction || len(c.watches) > 0 || c.tracker != nil
	if reliesOnReads || !c.withinPartition(f.Keys) || !c.cfg.Local.Proposes(ns, ns.RegisterOf(f.Keys[0])) {
		return r, false, nil
	}
	done, err := c.allowed(func() *kvv1.SessionCall { return c.readRequest(p, f) })
	if err != nil {
		return r, true, err
	}
	result, err := c.cfg.Local.RunLocally(c.ctx, ns, f.Keys, p.Encode(), len(p.Commands), &c.session)
	if result != nil {
		r, err = engine.DecodeResult(result)
	}
	done(err)
	return r, result != nil || isFinal(err), err
}

// isFinal reports whether another path would fail with the same error. After others, another node may be able to read.
func isFinal(err error) bool { return err != nil && asError(err).Code == codes.ResourceExhausted }

// readRequest describes a read to those who check rights, in the same way as its usual path does.
func (c *call) readRequest(p *engine.Program, f engine.Footprint) *kvv1.SessionCall {
	if len(p.Commands) == 1 && f.All.Has(engine.Direct) && f.Mentions == 1 {
		return getRequest(c.namespace, f.Keys[0])
	}
	return c.request(p, f)
}

// maxNotedKeys bounds the keys of a write that are looked up in the cache.
const maxNotedKeys = 256

// noteForLocalReads follows a program that may have written, whatever its outcome was.
func (c *call) noteForLocalReads(f engine.Footprint, written [][]byte) {
	ns := c.cfg.Topology().Namespace(c.namespace)
	if ns == nil || !ns.LocalReads { // a view that opens later has the write
		return
	}
	if len(written) > maxNotedKeys || f.Any.Has(engine.AllKeys|engine.Flushes) {
		written = nil
	}
	c.cfg.Local.NoteWrite(ns, written, c.writtenAt, &c.session)
}
