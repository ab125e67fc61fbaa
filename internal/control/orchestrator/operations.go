package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// kinds are the kinds of operations that people can start.
var kinds = []string{"apply", "drain", "decommission", kindReplace}

func (s controlService) StartOperation(ctx context.Context, r *adminv1.StartOperationRequest) (*adminv1.StartOperationResponse, error) {
	op := r.GetOperation()
	if !slices.Contains(kinds, op.GetKind()) {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "unknown kind of operation %q", op.GetKind())
	}
	a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		if t := state.Topology; t.Epoch != r.GetEpoch() {
			return nil, kverror.Errorf(codes.Aborted, topology.ReasonEpochChanged, "the topology has changed: the plan was made for epoch %s, and the topology is at epoch %s; make a new plan",
				topology.EpochString(r.GetEpoch()), topology.EpochString(t.Epoch)).With("epoch", t.Epoch).With("expected_epoch", r.GetEpoch())
		}
		if err := checkMovesFit(state.Topology, op.GetMoves(), s.o.health.view()); err != nil {
			return nil, err
		}
		return &topologyv1.Command{
			ExpectEpoch: r.GetEpoch(),
			Change:      &topologyv1.Change{Subject: "operation", Name: op.GetKind(), What: fmt.Sprintf("begun: %s, %d moves", op.GetTitle(), len(op.GetMoves()))},
			Mutations:   []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op}}}},
		}, nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.StartOperationResponse{Operation: a.result.Operation.Proto()}, nil
}

func (s controlService) SteerOperation(ctx context.Context, r *adminv1.SteerOperationRequest) (*adminv1.SteerOperationResponse, error) {
	next := clusterstate.OperationState(r.GetState())
	if next != clusterstate.Running && next != clusterstate.Paused && next != clusterstate.Aborting {
		return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "an operation can be paused, resumed or aborted, but not set to %s", next)
	}
	if op, err := s.o.reported.steer(r.GetId(), r.GetState(), time.Now()); err != nil {
		return nil, err
	} else if op != nil {
		return &adminv1.SteerOperationResponse{Operation: op}, nil
	}
	if b := s.o.backups.operation(); b != nil && b.GetOperation().GetId() == r.GetId() {
		return nil, kverror.Errorf(codes.FailedPrecondition, "BACKUP_SCHEDULED", "operation %d is a backup of the schedule: interrupt it with kvctl backup schedule --pause, and continue with --resume", r.GetId())
	}
	a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		return command(state.Topology, "operation", fmt.Sprint(r.GetId()), next.String(),
			&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: &topologyv1.SteerOperation{
				Id: r.GetId(), State: r.GetState(),
			}}}), nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.SteerOperationResponse{Operation: a.result.Operation.Proto()}, nil
}

func (s controlService) ListOperations(_ context.Context, r *adminv1.ListOperationsRequest) (*adminv1.ListOperationsResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	resp := &adminv1.ListOperationsResponse{Backup: s.o.backups.status()}
	if resp.Backup != nil {
		resp.Backup.Archive = s.o.archive.status()
	}
	for i := range state.Operations {
		switch op := &state.Operations[i]; {
		case r.GetId() != 0 && op.ID != r.GetId():
		case op.Kind == clusterstate.KindConvert:
			resp.Operations = append(resp.Operations, s.o.cutovers.Observe(op))
		default:
			resp.Operations = append(resp.Operations, observeOperation(state, op, s.o.health.view()))
		}
	}
	for _, o := range append(s.o.reported.list(time.Now()), s.o.backups.operation()) {
		if o != nil && (r.GetId() == 0 || o.GetOperation().GetId() == r.GetId()) {
			resp.Backups = append(resp.Backups, o)
		}
	}
	if r.GetId() != 0 && len(resp.Operations)+len(resp.Backups) == 0 {
		return nil, kverror.Errorf(codes.NotFound, "OPERATION_NOT_FOUND", "operation %d does not exist, or ended long ago", r.GetId()).With("operation", r.GetId())
	}
	return resp, nil
}
