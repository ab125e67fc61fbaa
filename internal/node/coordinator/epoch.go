package coordinator

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/admission"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// staleError is the error of an attempt that a replica refused because the replica has a newer
// topology. It never leaves run.follow.
type staleError struct {
	error        // for the client, if no further attempt is made
	epoch uint64 // of the replica's topology
	node  uint64 // the replica
}

// maxEpochRetries bounds how often one request follows a changing topology.
const maxEpochRetries = 5

// retryOnStaleEpoch makes attempts by the present topology, until one does not fail because a replica has a newer one.
func retryOnStaleEpoch(r *run, attempt func() error) error {
	for tries := 0; ; tries++ {
		err := attempt()
		stale, ok := err.(*staleError)
		if !ok {
			return err
		}
		r.c.metrics.staleEpoch.Inc()
		if tries == maxEpochRetries || refreshTopology(r, stale.epoch, stale.node) != nil {
			return stale.error
		}
	}
}

// refreshTopology fetches a topology of at least this epoch from a node, or from any if that is 0.
func refreshTopology(r *run, epoch, node uint64) error {
	return r.block(func(ctx context.Context) error { return r.c.cfg.Refresh(ctx, epoch, node) })
}

// namespace finds a namespace and its topology.
func (c *Coordinator) namespace(name string) (*topology.Topology, *topology.Namespace, error) {
	t := c.cfg.Fence.Topology()
	if !t.Formed() {
		return nil, nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady,
			"the ring has not formed yet: %d of %d founding nodes have registered", t.DataNodes(), t.FoundingNodes)
	}
	if name == "" {
		name = topology.DefaultNamespace
	}
	ns := t.Namespace(name)
	if ns == nil {
		return nil, nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
	}
	return t, ns, nil
}

// namespaceRetry is namespace, but fetches a newer topology before it fails: the client may have
// created the namespace a moment ago.
func (c *Coordinator) namespaceRetry(r *run, name string) (*topology.Topology, *topology.Namespace, error) {
	t, ns, err := c.namespace(name)
	if err == nil || kverror.AsError(err).Code != codes.NotFound {
		return t, ns, err
	}
	if r.within(200*time.Millisecond, func() error { return refreshTopology(r, c.cfg.Fence.Topology().Epoch+1, 0) }) != nil {
		return nil, nil, err
	}
	return c.namespace(name)
}

// conditionalNamespace is namespaceRetry for requests that only conditional namespaces support. Unless pinned is 0, the namespace must
// have that identifier.
func (c *Coordinator) conditionalNamespace(r *run, name string, pinned uint32) (*topology.Topology, *topology.Namespace, error) {
	t, ns, err := c.namespaceRetry(r, name)
	if err == nil && pinned != 0 && pinned != ns.ID && !mutant.On("transaction-outlives-its-rule") {
		err = admission.ErrReplaced
	}
	if err == nil && !ns.Conditional {
		err = kverror.AsError(t.ErrNotConditional(ns.Name))
	}
	return t, ns, err
}

// sameNamespace returns a namespace as the present topology has it, unless its name belongs to another one by now.
func (c *Coordinator) sameNamespace(ns *topology.Namespace) (*topology.Topology, *topology.Namespace, error) {
	t, now, err := c.namespace(ns.Name)
	if err == nil && now.ID != ns.ID {
		err = errSwapped(ns.Name)
	}
	return t, now, err
}

func errSwapped(name string) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "another namespace has taken the name %s a moment ago: try again", name)
}
