package coordinator

import (
	"cmp"
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Get reads a value. It does not block. done is called once, from any goroutine, and must not block.
func (c *Coordinator) Get(ctx context.Context, limits Limits, r *kvv1.GetRequest, done func(*kvv1.GetResponse, error)) {
	c.serve(ctx, limits, admission.Demand{Kind: admission.Get, Verb: "get", Key: r.GetKey(), Keys: 1}, &getRequest{GetRequest: r, c: c, done: done})
}

// getRequest is a client's get.
type getRequest struct {
	*kvv1.GetRequest
	c     *Coordinator
	ns    *topology.Namespace
	trace *trace
	resp  *kvv1.GetResponse
	done  func(*kvv1.GetResponse, error)
}

func (g *getRequest) execute(a *admitted) error {
	err := g.read(a.run)
	a.ReplyBytes = len(g.resp.GetValue())
	return err
}

func (g *getRequest) read(r *run) error {
	if err := checkKey(g.GetKey()); err != nil && !g.GetRaw() {
		return err
	}
	t, ns, err := g.c.namespaceRetry(r, g.GetNamespace())
	if err == nil {
		g.ns, err = ns, checkRawKey(ns, g.GetKey(), g.GetRaw())
	}
	if err != nil {
		return err
	}
	if g.GetReplica() != "" {
		return g.readOwnCopy(r, t, ns)
	}
	g.c.noteKey(ns, g.GetKey(), false)
	if g.GetSnapshot() != 0 {
		return g.readSnapshot(r, ns, g.GetSnapshot())
	}
	if err := g.c.cfg.Clock.CheckOffset(); err != nil {
		return err
	}
	spec, err := g.c.quorumOf("read_quorum", g.GetReadQuorum(), ns)
	if err != nil {
		return err
	}
	if g.trace = g.c.traces.begin(r.ctx, g.GetTrace()); g.trace != nil {
		g.trace.add(kvv1.TraceEvent_KIND_RECEIVED, "", "get of a key in vnode %d of namespace %s: R=%d of N=%d",
			t.VnodeOf(ns, g.GetKey()), ns.Name, ns.Need(spec.Or(ns.R)), ns.N)
	}
	job := readJob{
		namespace: ns.Name, key: g.GetKey(), quorum: spec, repair: repairMode(g.GetReadRepair(), ns), trace: g.trace,
		least: versionOf(g.GetMinVersion()),
	}
	if ns.Conditional {
		job.repair = topology.RepairOff // it could copy a record that is never decided
		if spec.Or(ns.R).Need(ns.N) >= quorum.Majority.Need(ns.N) {
			return g.readWhole(r, ns, job)
		}
	}
	res, err := g.c.read(r, job)
	if err != nil && ns.Conditional && res != nil && res.winner.Locked() && g.readConditional(r, ns, job) == nil { // the version may be that of the lock
		if versionOf(g.resp.GetReceipt().GetVersion()).Compare(job.least) >= 0 {
			return nil
		}
		g.resp = nil
	}
	if err != nil {
		return err
	}
	res, now, err := g.c.evaluateExpiry(r, res, max(g.c.cfg.Clock.Now(), hlc.Timestamp(g.GetToken()).Millis()))
	if err != nil {
		return err
	}
	g.respond(res.receipt(g.c.cfg.Self), res.winner, now, !res.background)
	return nil
}

func (g *getRequest) readSnapshot(r *run, ns *topology.Namespace, timestamp uint64) error {
	read, err := g.c.readAt(r, ns, g.GetKey(), timestamp)
	if err == nil {
		g.respond(read.receipt, read.value, 0, true)
	}
	return err
}

func (g *getRequest) readWhole(r *run, ns *topology.Namespace, job readJob) error {
	// A caller with a least version has seen it in the feed, and the snapshot of a standby may be older.
	if !ns.HasStandbyView() || g.GetMinVersion() != nil {
		return g.readConditional(r, ns, job)
	}
	err := g.c.readWhole(r, ns, func(snapshot uint64) error {
		if snapshot != 0 {
			return g.readSnapshot(r, ns, snapshot)
		}
		return g.readConditional(r, ns, job)
	})
	if err != nil {
		g.resp = nil
	}
	return err
}

// readConditional answers with what a majority holds. Mostly the first replies agree on that.
func (g *getRequest) readConditional(r *run, ns *topology.Namespace, job readJob) error {
	if !ns.IsRow(job.key) {
		res, err := g.c.readOnce(r, job)
		if err != nil {
			return err
		}
		if res != nil {
			g.respond(res.receipt(g.c.cfg.Self), res.winner, 0, true)
			return g.c.observeTimestamp(r, res.winner.Version.Latest())
		}
	}
	r.payloads = &rpc.ReadAhead{}
	defer r.payloads.Done()
	p, d, err := g.c.readThroughLock(r, job.namespace, g.GetKey(), hlc.Timestamp(g.GetToken()), g.trace)
	if err == nil {
		err = g.c.observeTimestamp(r, d.record.Version.Time)
	}
	if err != nil {
		return cmp.Or(r.payloads.Err(), err)
	}
	g.respond(p.receipt(d.record.Written()), d.record, max(p.now, d.record.Version.Time).Millis(), true)
	return nil
}

// respond makes the response from the record that was found. now is the time by which that may have expired. last is set if
// the trace has no further events.
func (g *getRequest) respond(receipt *kvv1.Receipt, rec record.Record, now int64, last bool) {
	g.resp = &kvv1.GetResponse{Receipt: receipt}
	receipt.TraceId = g.trace.identifier()
	if rec.IsLive(now) {
		g.resp.Found, g.resp.Value, g.resp.ExpiresAtMs = true, rec.Payload, uint64(g.c.cfg.Clock.ForClients(rec.ExpiresAt))
	}
	if g.trace != nil {
		g.trace.add(kvv1.TraceEvent_KIND_ANSWERED, "", "%s", describeAnswer(rec, g.resp.Found))
		if last {
			g.trace.finish()
		}
	}
}

func (g *getRequest) answer(err error) {
	if err != nil {
		err = g.trace.failed(err)
		g.trace.finish()
	} else if err = checkPlain(g.ns, g.resp.GetValue(), g.GetRaw()); err != nil {
		g.resp = nil
	}
	g.done(g.resp, err)
}

func describeAnswer(winner record.Record, found bool) string {
	switch {
	case found:
		return "version " + winner.Written().String()
	case winner.Kind == 0:
		return "not found"
	case winner.Kind == record.Tombstone:
		return "not found: deleted by version " + winner.Version.String()
	}
	return "not found: version " + winner.Version.String() + " has expired"
}

// repairMode returns what a request does about stale replicas.
func repairMode(r kvv1.ReadRepair, ns *topology.Namespace) topology.ReadRepair {
	if r == kvv1.ReadRepair_READ_REPAIR_UNSPECIFIED {
		return ns.ReadRepair
	}
	return topology.ReadRepair(r)
}

// readOwnCopy reads one node's own copy, without quorum or repair.
func (g *getRequest) readOwnCopy(r *run, t *topology.Topology, ns *topology.Namespace) error {
	node := t.Resolve(g.GetReplica())
	if node == nil {
		return kverror.Errorf(codes.NotFound, "NODE_NOT_FOUND", "there is no node %q", g.GetReplica()).With("node", g.GetReplica())
	}
	v := t.VnodeOf(ns, g.GetKey())
	if !t.Owns(node.Incarnation, v, ns.Wide()) {
		return kverror.Errorf(codes.FailedPrecondition, kverror.ReasonNotOwner, "node %s holds no replica of the key, which is in vnode %d", node.Name, v).
			With("node", node.Name).With("vnode", v)
	}
	k := g.c.readOf(r, t, ns, readJob{key: g.GetKey()})
	defer k.payloads.Done()
	own, err := k.askOne(0, node.Incarnation)
	if err != nil {
		return err
	}
	g.respond(&kvv1.Receipt{
		Epoch: t.Epoch, N: uint32(ns.N), Needed: 1, Acknowledged: 1, Strength: kvv1.Strength_STRENGTH_EVENTUAL,
		Version: versionProto(own.Record.Written()), Vnode: v, Coordinator: t.NodeName(g.c.cfg.Self),
	}, own.Record, g.c.cfg.Clock.Now(), true)
	return nil
}

// Current returns the record of a key for a watch, dead or not, once a majority holds it. Its kind is 0 if there is none. It is not
// older than any acknowledged write. With FALLBACK_REACHABLE, both hold only among the live replicas. An old lock is ended first.
func (c *Coordinator) Current(ctx context.Context, ns *topology.Namespace, key []byte, fallback kvv1.Fallback) (record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r := c.ownGoroutine(ctx)
	if ns.Conditional {
		d, err := c.readAfterPush(r, ns, key)
		return d.record, err
	}
	k, err := c.read(r, readJob{namespace: ns.Name, key: key, quorum: quorum.Count(ns.Cover().Any()), fallback: fallback, repair: topology.RepairBlocking})
	if err != nil {
		return record.Record{}, err
	}
	if k.namespace.ID != ns.ID {
		return record.Record{}, kverror.AsError(topology.ErrNamespaceNotFound(ns.Name))
	}
	return k.winner, nil
}
