package orchestrator

import (
	"context"
	"errors"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/cutover"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (o *Orchestrator) newCutovers() *cutover.Runner {
	return cutover.New(cutover.Config{
		State: o.machine.state.Load, Changed: o.machine.changed, Leads: o.leads, Running: running, Healthy: o.health.healthy, Transport: o.transport, Logger: o.cfg.Logger,
		Change: func(ctx context.Context, decide cutover.Decide) (*clusterstate.State, error) {
			return unlessNil(ctx, o.change, decide)
		},
	})
}

var errNothingToChange = errors.New("there is nothing to change")

// unlessNil makes a change unless its command is nil, and returns the state afterwards.
func unlessNil(ctx context.Context, change func(context.Context, func(*clusterstate.State) (*topologyv1.Command, error)) (applied, error), decide cutover.Decide) (*clusterstate.State, error) {
	var seen *clusterstate.State
	a, err := change(ctx, func(s *clusterstate.State) (*topologyv1.Command, error) {
		cmd, err := decide(s)
		if seen = s; cmd == nil && err == nil {
			err = errNothingToChange
		}
		return cmd, err
	})
	if err == errNothingToChange {
		return seen, nil
	}
	return a.state, err
}

func (s controlService) ConvertNamespace(ctx context.Context, r *adminv1.ConvertNamespaceRequest) (*adminv1.ConvertNamespaceResponse, error) {
	var wanted topology.Namespace
	state, err := unlessNil(ctx, s.o.changeFor, func(state *clusterstate.State) (cmd *topologyv1.Command, err error) {
		if cmd, wanted, err = cutover.Convert(state, r); err == nil && r.GetDryRun() {
			return nil, nil
		}
		return cmd, err
	})
	if err != nil {
		return nil, err
	}
	resp := &adminv1.ConvertNamespaceResponse{Namespace: wanted.Proto()}
	if op := state.Conversion(wanted.ID); op != nil {
		resp.Operation = op.Proto()
	}
	return resp, nil
}

func (s controlService) ChangeStandby(ctx context.Context, r *adminv1.ChangeStandbyRequest) (*adminv1.ChangeStandbyResponse, error) {
	moment, err := s.momentToPromote(ctx, r)
	if err != nil {
		return nil, err
	}
	state, err := unlessNil(ctx, s.o.changeFor, func(state *clusterstate.State) (*topologyv1.Command, error) {
		cmd, err := cutover.ChangePair(state, r, moment)
		if err == nil && r.GetAdd() != nil {
			err = addLinksNamespace(state, cmd)
		}
		return cmd, err
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.ChangeStandbyResponse{Epoch: state.Topology.Epoch}, nil
}

// momentToPromote returns the moment of the standby that a request promotes, and 0 for all other requests.
func (s controlService) momentToPromote(ctx context.Context, r *adminv1.ChangeStandbyRequest) (uint64, error) {
	state := s.o.machine.state.Load()
	if state == nil || r.GetAction() != adminv1.ChangeStandbyRequest_ACTION_PROMOTE {
		return 0, nil
	}
	ns := state.Topology.Namespace(r.GetName())
	if ns == nil || ns.Standby.Role != topology.Following {
		return 0, nil
	}
	return s.o.cutovers.Moment(ctx, state, ns)
}

func (s controlService) GetStandby(ctx context.Context, r *adminv1.GetStandbyRequest) (*adminv1.GetStandbyResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	ns := state.Topology.Namespace(r.GetNamespace())
	if ns == nil {
		return nil, topology.ErrNamespaceNotFound(r.GetNamespace())
	}
	return s.o.cutovers.Describe(ctx, state, ns), nil
}
