package antientropy

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// explainTimeout bounds how long an explanation waits for the replicas.
const explainTimeout = 3 * time.Second

// Explain says why the dead records of a vnode, or the record of one key, are still on disk. hints are those that this
// node keeps for others.
func (c *Collector) Explain(ctx context.Context, r *adminv1.ExplainCollectionRequest, hints []replica.HintGroup) (*adminv1.ExplainCollectionResponse, error) {
	t := c.cfg.Fence.Topology()
	name := cmp.Or(r.GetNamespace(), topology.DefaultNamespace)
	ns := t.Namespace(name)
	vnode := r.GetVnode()
	switch {
	case ns == nil:
		return nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
	case r.GetKey() != nil:
		vnode = t.VnodeOf(ns, r.GetKey())
	case int(vnode) >= len(t.Ring):
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "vnode numbers are below %d", len(t.Ring)).
			With("field", "vnode").With("limit", len(t.Ring)-1)
	}
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	e := explanation{t: t, namespace: ns, response: &adminv1.ExplainCollectionResponse{Vnode: vnode}}
	e.targets, e.stable = t.WriteTargets(vnode, ns)
	e.states, e.errs = c.ask(ctx, t, ns.ID, vnode, e.targets, replicav1.Collect_STEP_STATE, 0)
	if r.GetKey() != nil {
		c.findRecord(ctx, &e, r.GetKey())
	}
	e.describe(c.cfg.Peers.Alive)
	e.pins(slices.DeleteFunc(slices.Clone(hints), func(h replica.HintGroup) bool { return h.Namespace != ns.ID || h.Vnode != vnode }), c.cfg.Self, c.Void(ns.ID, vnode))
	return e.response, nil
}

// explanation has the facts that the response is made from.
type explanation struct {
	t         *topology.Topology
	namespace *topology.Namespace
	targets   []uint64
	stable    bool
	states    []*replicav1.CollectResult // nil where errs has why
	errs      []error
	response  *adminv1.ExplainCollectionResponse
}

// findRecord finds the newest record of a key on the replicas.
func (c *Collector) findRecord(ctx context.Context, e *explanation, key []byte) {
	deadline, _ := ctx.Deadline()
	var replies []func(context.Context) (*replicav1.Reply, error)
	for _, n := range e.targets {
		replies = append(replies, replica.Send(c.cfg.Peers, n, &replicav1.Call{Epoch: e.t.Epoch, Operation: &replicav1.Call_Read{Read: &replicav1.Read{
			Namespace: e.namespace.ID, Vnode: e.response.Vnode, Key: key, HeaderOnly: true,
		}}}, deadline))
	}
	var newest record.Record
	for _, wait := range replies {
		reply, _ := wait(ctx)
		if rec, err := record.Decode(reply.GetRead().GetRecord()); err == nil && record.CompareHeaders(rec, newest) > 0 {
			newest = rec
		}
	}
	e.response.Found = newest.Kind != 0
	from, mortal := newest.DeadAt()
	if e.response.Found && mortal && from <= e.clock() {
		e.response.Dead, e.response.DeadSince = true, uint64(from)
	}
}

// clock returns the least of the replicas' clocks.
func (e *explanation) clock() hlc.Timestamp {
	least := hlc.Max
	for _, s := range e.states {
		if s != nil {
			least = min(least, hlc.Timestamp(s.GetClock()))
		}
	}
	return least
}

func (e *explanation) describe(alive func(uint64) bool) {
	for i, n := range e.targets {
		r := &adminv1.CollectionReplica{Incarnation: n, Name: e.t.NodeName(n)}
		if s := e.states[i]; s != nil {
			r.Reachable = true
			r.Promise, r.Certificate = s.GetPromise(), s.GetCertificate()
			r.DeadRecords, r.OldestDead = s.GetDeadRecords(), s.GetOldestDead()
		} else {
			r.Reason = kverror.AsError(e.errs[i]).Message
			if !alive(n) {
				r.Reason = "down: " + r.Reason
			}
		}
		e.response.Replicas = append(e.response.Replicas, r)
	}
}

// pins adds the reasons to the response, the most important one first.
func (e *explanation) pins(hints []replica.HintGroup, self uint64, lastVoid string) {
	res := e.response
	pin := func(format string, args ...any) { res.PinnedBy = append(res.PinnedBy, fmt.Sprintf(format, args...)) }
	dead := uint64(0)
	missing := false
	for _, r := range res.Replicas {
		dead = max(dead, r.GetDeadRecords())
		missing = missing || !r.GetReachable()
	}
	if dead == 0 && !missing || res.Found && !res.Dead {
		return // there are no dead records, or the record of the key is live
	}
	if !e.stable {
		pin("vnode %d is moving between nodes: nothing is removed until the move has ended", res.GetVnode())
	}
	for _, r := range res.Replicas {
		if !r.GetReachable() {
			pin("%s does not answer (%s): nothing is certified until it is back or removed from the cluster", r.GetName(), r.GetReason())
		}
	}
	for _, h := range hints {
		switch {
		case !slices.Contains(e.targets, h.Target):
		case h.Count == 1:
			pin("%s keeps 1 hint of this vnode for %s", e.t.NodeName(self), e.t.NodeName(h.Target))
		default:
			pin("%s keeps %d hints of this vnode for %s", e.t.NodeName(self), h.Count, e.t.NodeName(h.Target))
		}
	}
	if missing {
		return
	}
	for l := range e.t.LinksOf(e.namespace.ID) {
		pin("link %s: dead records stay until both clusters have all earlier writes of each other; see kvctl link ls", l.Name)
	}
	e.pinnedByProgress(pin)
	if lastVoid != "" {
		pin("the last attempt of %s to certify its dead records failed: %s", e.t.NodeName(self), lastVoid)
	}
}

// pinnedByProgress adds how far the certification has come.
func (e *explanation) pinnedByProgress(pin func(string, ...any)) {
	res := e.response
	since, what := hlc.Timestamp(res.GetDeadSince()), "the record"
	if since == 0 {
		what = "the oldest dead record"
		for _, r := range res.Replicas {
			if old := hlc.Timestamp(r.GetOldestDead()); old != 0 && (since == 0 || old < since) {
				since = old
			}
		}
	}
	if since == 0 {
		pin("certified: each node removes it %s after it got the certificate", collectGrace)
		return
	}
	now := e.clock()
	if age := time.Duration(now.Millis()-since.Millis()) * time.Millisecond; age < collectAge {
		pin("%s died %s ago: it is certified %s after that at the earliest, and removed %s later", what, max(0, age).Round(time.Second), collectAge, collectGrace)
		return
	}
	certified := true
	for _, r := range res.Replicas {
		switch {
		case hlc.Timestamp(r.GetCertificate()) >= since:
		case hlc.Timestamp(r.GetPromise()) < since:
			certified = false
			pin("%s has not promised yet to refuse writes with versions up to %s: the vnode's leader asks every %s", r.GetName(), since, collectInterval)
		default:
			certified = false
			pin("%s has no certificate yet: the replicas were not found equal up to %s", r.GetName(), since)
		}
	}
	if certified {
		pin("certified: each node removes it %s after it got the certificate", collectGrace)
	}
}
