package orchestrator

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// unrebuildable returns the unhealthy nodes of vnodes that cannot be rebuilt because too few voting
// replicas are alive, and since when the first of them is unhealthy. vnodes limits the search to
// some vnodes, unless it is empty.
func unrebuildable(s *clusterstate.State, vnodes []uint32, v view) (nodes []uint64, sinceMillis int64) {
	t := s.Topology
	alive := func(inc uint64) bool { return !v.unhealthy(inc) && !t.Lost(inc) }
	for _, short := range t.Short(alive) {
		if len(vnodes) > 0 && !slices.Contains(vnodes, short.Vnode) {
			continue
		}
		for _, slot := range t.Ring[short.Vnode].Slots {
			for _, inc := range []uint64{slot.Node, slot.Incoming} {
				if t.Node(inc) == nil || alive(inc) || t.Lost(inc) || slices.Contains(nodes, inc) {
					continue
				}
				nodes = append(nodes, inc)
				if f, ok := s.Found(inc); ok && !f.Healthy && (sinceMillis == 0 || f.SinceMillis < sinceMillis) {
					sinceMillis = f.SinceMillis
				}
			}
		}
	}
	slices.Sort(nodes)
	return nodes, sinceMillis
}

func (s controlService) AcceptLoss(ctx context.Context, r *adminv1.AcceptLossRequest) (*adminv1.AcceptLossResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	for _, v := range r.GetVnodes() {
		if v >= state.Topology.Vnodes {
			return nil, kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "vnode %d does not exist: the ring has %d", v, state.Topology.Vnodes).With("vnode", v)
		}
	}
	if !s.o.health.view().knows(state.Topology) {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the leader has not probed all nodes yet: try again in some seconds")
	}
	found := func(state *clusterstate.State) (nodes []uint64, since int64, l clusterstate.Loss) {
		nodes, since = unrebuildable(state, r.GetVnodes(), s.o.health.view())
		if len(nodes) > 0 {
			l = clusterstate.LossOf(state.Topology, nodes)
			l.SinceMillis = since
		}
		return nodes, since, l
	}
	nodes, _, l := found(state)
	if r.GetDryRun() || len(nodes) == 0 {
		return &adminv1.AcceptLossResponse{Loss: l.Proto(), Epoch: state.Topology.Epoch}, nil
	}
	a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
		if e := r.GetEpoch(); e != 0 && e != state.Topology.Epoch {
			return nil, kverror.Errorf(codes.Aborted, topology.ReasonEpochChanged, "the topology has changed: the loss was determined in epoch %s, and the topology is at epoch %s; determine it again",
				topology.EpochString(e), topology.EpochString(state.Topology.Epoch)).With("epoch", state.Topology.Epoch).With("expected_epoch", e)
		}
		nodes, since, l := found(state)
		return command(state.Topology, clusterstate.SubjectLoss, eventName(slices.Clone(l.Nodes)), l.Describe(),
			&topologyv1.Mutation{Kind: &topologyv1.Mutation_AcceptLoss{AcceptLoss: &topologyv1.AcceptLoss{
				Incarnations: nodes, SinceMs: uint64(since),
			}}}), nil
	})
	if err != nil {
		return nil, err
	}
	return &adminv1.AcceptLossResponse{Loss: a.state.Losses[len(a.state.Losses)-1].Proto(), Epoch: a.result.Epoch}, nil
}
