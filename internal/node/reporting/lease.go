// Package reporting answers analytical queries (reports) from read replicas, under read leases. As with the in-sync replicas of
// Kafka, writes wait for every copy that is in sync, and a copy that lags is evicted from that set. Package handoff fills the copies.
package reporting

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Config is the configuration of Leases and of the Service that uses them. All fields are required.
type Config struct {
	Self          uint64
	Name, Cluster string
	Store         *storage.Store
	Fence         *replica.Fence
	Clock         *replica.Clock
	BootClock     func() time.Duration
	Leader        adminv1.ControlServiceClient
	Refresh       func(ctx context.Context, epoch uint64, first ...string) error // waits for the topology of an epoch
	Refuse        func() error                                                   // why the node must not serve records, or nil
	Logger        *slog.Logger
	Metrics       prometheus.Registerer
}

// Leases is a node's part in keeping copies in sync. A reporting node renews the lease that allows it to
// answer reports. A data node asks for the eviction of copies that hold up its writes.
type Leases struct {
	cfg Config
	mu  struct {
		sync.Mutex
		epoch uint64
		until time.Duration // by the boot-time clock
		why   string        // why there is no lease, if the last try failed
	}
	// laggards are the copies whose eviction is to be asked for.
	laggards chan coordinator.Laggard
}

const (
	// leaseInterval is the pause between two requests for a lease. The orchestrators set its length, leaseDuration.
	leaseInterval = 500 * time.Millisecond
	// maxLaggards bounds the evictions that wait to be asked for; writes ask again.
	maxLaggards = 64
)

// NewLeases returns Leases that hold no lease yet.
func NewLeases(cfg Config) *Leases {
	return &Leases{cfg: cfg, laggards: make(chan coordinator.Laggard, maxLaggards)}
}

// Covers reports whether the node may answer reports from a copy: the copy is in sync, and no write can have
// been acknowledged without it.
//
// Invariant ExactReports: a lease belongs to an epoch. The node must have applied what was agreed on up to
// that epoch. If a later epoch evicts the copy, the leader waits until the lease has ended before writes
// continue without the copy.
func (r *Leases) Covers(t *topology.Topology, c topology.Copy) bool {
	if c.State != topology.InSync {
		return mutant.On("stale-as-in-sync") && c.State >= topology.Behind
	}
	return r.Remaining(t) > 0 || mutant.On("lease-ignored")
}

// Remaining returns how long the lease for the copies in sync of a topology still lasts.
func (r *Leases) Remaining(t *topology.Topology) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t.Epoch < r.mu.epoch || topology.Generation(t.Epoch) != topology.Generation(r.mu.epoch) {
		return 0
	}
	return max(0, r.mu.until-r.cfg.BootClock())
}

// KeepAlive renews the lease while the node has copies, until ctx ends.
func (r *Leases) KeepAlive(ctx context.Context) {
	for {
		if t := r.cfg.Fence.Topology(); t.Formed() && t.HasDataOn(r.cfg.Self) {
			r.renew(ctx)
		}
		if !chans.Await(ctx, time.After(leaseInterval)) {
			return
		}
	}
}

// renew asks for the lease once.
func (r *Leases) renew(ctx context.Context) {
	asked := r.cfg.BootClock() // the leader counts from later on
	resp, err := r.cfg.Leader.GrantLease(ctx, &adminv1.GrantLeaseRequest{ClusterId: r.cfg.Cluster, Incarnation: r.cfg.Self})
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
func (r *Leases) problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.why
}

// Evict makes RunEvictions ask for the eviction of a copy, and does not wait.
func (r *Leases) Evict(l coordinator.Laggard) {
	select {
	case r.laggards <- l:
	default:
	}
}

// RunEvictions asks for evictions until ctx ends. All copies of a namespace on a node are evicted together,
// so one request helps many writes that wait.
func (r *Leases) RunEvictions(ctx context.Context) {
	for {
		var l coordinator.Laggard
		select {
		case <-ctx.Done():
			return
		case l = <-r.laggards:
		}
		t := r.cfg.Fence.Topology()
		ns := t.NamespaceByID(l.Namespace)
		if c, ok := t.Copy(l.Vnode, l.Namespace, l.Node); ns == nil || !ok || c.State != topology.InSync && c.State != topology.Joining {
			continue // it was asked for already
		}
		resp, err := r.cfg.Leader.EvictCopies(ctx, &adminv1.EvictCopiesRequest{
			ClusterId: r.cfg.Cluster, NamespaceId: l.Namespace, Incarnation: l.Node, HeldUp: r.cfg.Self,
		})
		if err == nil {
			err = r.cfg.Refresh(ctx, resp.GetEpoch())
		}
		if err != nil && ctx.Err() == nil {
			r.cfg.Logger.Warn("cannot evict a copy for reports that holds up writes", "namespace", ns.Name, "node", t.NodeName(l.Node), "err", err)
		}
	}
}
