package node

import (
	"context"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/chans"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// reporting is what a node does about copies in sync. A reporting node renews the lease that allows it to
// answer reports. A data node asks for the eviction of copies that hold up its writes.
type reporting struct {
	node *Node
	mu   struct {
		sync.Mutex
		epoch uint64
		until time.Duration // by the boot-time clock
		why   string        // why there is no lease, if the last try failed
	}
	// laggards are the copies whose eviction is to be asked for.
	laggards chan coordinator.Laggard
}

const (
	// leaseInterval is the pause between two requests for a lease.
	leaseInterval = 500 * time.Millisecond
	// maxLaggards bounds the evictions that wait to be asked for; writes ask again.
	maxLaggards = 64
)

func newReporting(n *Node) *reporting {
	return &reporting{node: n, laggards: make(chan coordinator.Laggard, maxLaggards)}
}

// leased reports whether the node may answer reports from a copy: the copy is in sync, and no write can have
// been acknowledged without it.
//
// Invariant ExactReports: a lease belongs to an epoch. The node must have applied what was agreed on up to
// that epoch. If a later epoch evicts the copy, the leader waits until the lease has ended before writes
// continue without the copy.
func (r *reporting) leased(t *topology.Topology, c topology.Copy) bool {
	if c.State != topology.InSync {
		return mutant.On("stale-as-in-sync") && c.State >= topology.Behind
	}
	return r.left(t) > 0 || mutant.On("lease-ignored")
}

// left returns how long the lease for the copies in sync of a topology still lasts.
func (r *reporting) left(t *topology.Topology) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.Epoch < r.mu.epoch || topology.Generation(t.Epoch) != topology.Generation(r.mu.epoch) {
		return 0
	}
	return max(0, r.mu.until-r.node.cfg.Seams.BootClock())
}

// keepLease renews the lease while the node has copies, until ctx ends.
func (r *reporting) keepLease(ctx context.Context) {
	n := r.node
	for {
		if t := n.fence.Topology(); t.Formed() && t.HasDataOn(n.id.Incarnation) {
			r.renew(ctx)
		}
		if !chans.Await(ctx, time.After(leaseInterval)) {
			return
		}
	}
}

// renew asks for the lease once.
func (r *reporting) renew(ctx context.Context) {
	asked := r.node.cfg.Seams.BootClock() // the leader counts from later on
	resp, err := adminv1.NewControlServiceClient(r.node.leader).GrantLease(ctx, &adminv1.GrantLeaseRequest{ClusterId: r.node.id.ClusterID, Incarnation: r.node.id.Incarnation})
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil {
		r.mu.why = kverror.AsError(err).Message
		return
	}
	r.mu.why = ""
	r.mu.epoch, r.mu.until = resp.GetEpoch(), max(r.mu.until, asked+time.Duration(resp.GetDurationMs())*time.Millisecond)
}

// problem returns why the last attempt to renew the lease failed, or "".
func (r *reporting) problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.why
}

// evict makes evictLaggards ask for the eviction of a copy, and does not wait.
func (r *reporting) evict(l coordinator.Laggard) {
	select {
	case r.laggards <- l:
	default:
	}
}

// evictLaggards asks for evictions until ctx ends. All copies of a namespace on a node are evicted together,
// so one request helps many writes that wait.
func (r *reporting) evictLaggards(ctx context.Context) {
	for {
		var l coordinator.Laggard
		select {
		case <-ctx.Done():
			return
		case l = <-r.laggards:
		}
		n := r.node
		t := n.fence.Topology()
		ns := t.NamespaceByID(l.Namespace)
		if c, ok := t.Copy(l.Vnode, l.Namespace, l.Node); ns == nil || !ok || c.State != topology.InSync && c.State != topology.Joining {
			continue // it was asked for already
		}
		resp, err := adminv1.NewControlServiceClient(n.leader).EvictCopies(ctx, &adminv1.EvictCopiesRequest{
			ClusterId: n.id.ClusterID, NamespaceId: l.Namespace, Incarnation: l.Node, HeldUp: n.id.Incarnation,
		})
		if err == nil {
			err = n.topologies.refresh(ctx, resp.GetEpoch())
		}
		if err != nil && ctx.Err() == nil {
			n.cfg.Logger.Warn("cannot evict a copy for reports that holds up writes", "namespace", ns.Name, "node", t.NodeName(l.Node), "err", err)
		}
	}
}
