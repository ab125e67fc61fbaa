package orchestrator

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// One operation runs at a time, and nobody has asked for a growth. So a growth gives way to the changes of people.

// maxYieldWait bounds how long a change waits for the end of a growth that it has aborted.
const maxYieldWait = 30 * time.Second

// changeBeforeGrowth is change. If the change is refused because of a growth, it aborts the growth and tries again.
func (o *Orchestrator) changeBeforeGrowth(ctx context.Context, decide func(*clusterstate.State) (*topologyv1.Command, error)) (applied, error) {
	a, refusal := o.change(ctx, decide)
	if refusal == nil {
		return a, nil
	}
	op := obstructingGrowth(o.machine.state.Load(), kverror.AsError(refusal))
	if op == nil || !o.endGrowth(ctx, op.ID) {
		return a, refusal
	}
	return o.change(ctx, decide)
}

// obstructingGrowth returns the growth in progress if it can be the cause of a refusal, or nil.
func obstructingGrowth(s *clusterstate.State, refusal *kverror.Error) *clusterstate.Operation {
	if s == nil {
		return nil
	}
	op := s.Active()
	if op == nil || !op.IsGrowth() {
		return nil
	}
	switch refusal.Reason {
	case "OPERATION_RUNNING", "RING_CHANGING", topology.ReasonEpochChanged:
		return op
	case "N_CHANGING", "NAMESPACE_CHANGING", topology.ReasonCannotConvert, topology.ReasonCannotPair:
		if ns := s.Topology.NamespaceByID(op.Namespace); ns != nil && ns.Name == refusal.Details["namespace"] {
			return op
		}
	}
	return nil
}

// endGrowth aborts a growth, and reports whether it has ended in time for the caller to get an answer.
func (o *Orchestrator) endGrowth(ctx context.Context, id uint64) bool {
	patience := maxYieldWait
	if deadline, ok := ctx.Deadline(); ok {
		patience = min(patience, time.Until(deadline)*3/4)
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	_, err := unlessNil(ctx, o.change, func(s *clusterstate.State) (*topologyv1.Command, error) {
		if op := s.Active(); op != nil && op.ID == id && op.State != clusterstate.Aborting {
			return abortGrowth(s.Topology, op, "another change goes first"), nil
		}
		return nil, nil
	})
	for err == nil {
		changed := o.machine.changed()
		if op := o.machine.state.Load().Active(); op == nil || op.ID != id {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return false
}

// checkNotGrowing refuses settings for N, W or R while the namespace grows. That includes its present N, which the growth would change.
func checkNotGrowing(s *clusterstate.State, name string, set topology.NamespaceSettings) error {
	op, ns := s.Active(), s.Topology.Namespace(name)
	growing := op != nil && ns != nil && op.IsGrowth() && op.Namespace == ns.ID
	if !growing || (set.N == nil && set.W == nil && set.R == nil) {
		return nil
	}
	return topology.Refuse(topology.Precondition, "N_CHANGING",
		fmt.Sprintf("namespace %s is getting more replicas: set its N, W or R again when operation %d has ended (see kvctl operation ls)", name, op.ID), "namespace", name)
}
