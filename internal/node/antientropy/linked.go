package antientropy

import (
	"context"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/pace"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// waitsForLinks reports whether package clusterlink decides when the vnodes of a namespace are certified, and up to where.
func waitsForLinks(t *topology.Topology, ns *topology.Namespace) bool {
	return t.Linked(ns.ID) && !mutant.On("link-holds-nothing")
}

// Certify settles and certifies those vnodes of a linked namespace that this node leads. It leaves out those for which that fails.
func (c *Collector) Certify(ctx context.Context, req *replicav1.CertifyRequest) *replicav1.CertifyResponse {
	resp := &replicav1.CertifyResponse{}
	for _, v := range req.GetVnodes() {
		t := c.cfg.Fence.Topology()
		ns := t.NamespaceByID(req.GetNamespaceId())
		if ns == nil || ns.ChangedEpoch != req.GetChangedEpoch() || int(v) >= len(t.Ring) || ctx.Err() != nil || c.cfg.Paused() {
			break
		}
		before, job := c.cfg.Store.Trees.TimeSpent(), pace.SearchGarbage
		switch r := (&certification{c: c, t: t, namespace: ns, vnode: v, linked: req}); {
		case !c.leads(t, ns, v):
		case req.GetSettle() == 0:
			resp.HasDead = resp.HasDead || c.hasDead(ctx, storage.Place{Namespace: ns.ID, Vnode: v}, hlc.Timestamp(req.GetNow()))
		case c.attempt(ctx, r):
			resp.SettledVnodes, resp.HasDead = append(resp.SettledVnodes, v), resp.HasDead || r.hasDead
			if r.hasDead {
				job = pace.CollectGarbage
			}
		}
		c.cfg.Pacer.Yield(ctx, job, c.cfg.Store.Trees.TimeSpent()-before, c.cfg.Store.Disk.Short)
	}
	return resp
}

// linkedTimestamps returns up to where the replicas have to settle, and up to where they are then certified, or 0 if that removes nothing.
func (r *certification) linkedTimestamps(states []*replicav1.CollectResult) (settle, certify hlc.Timestamp) {
	bound := min(r.linked.GetSettle(), r.linked.GetBound())
	for _, s := range states {
		if oldest := s.GetOldestDead(); oldest != 0 && oldest <= bound {
			certify = hlc.Timestamp(bound)
		}
		r.hasDead = r.hasDead || s.GetOldestDead() != 0 && s.GetOldestDead() <= r.linked.GetNow()
	}
	return hlc.Timestamp(r.linked.GetSettle()), certify
}
