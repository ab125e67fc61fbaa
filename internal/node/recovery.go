package node

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// recoveryService takes part in a recovery of the control plane.
type recoveryService struct {
	adminv1.UnimplementedRecoveryServiceServer
	node *Node
}

func (s recoveryService) GetRecoveryState(context.Context, *adminv1.GetRecoveryStateRequest) (*adminv1.GetRecoveryStateResponse, error) {
	state, err := s.node.recoveryState()
	return &adminv1.GetRecoveryStateResponse{State: state}, err
}

func (s recoveryService) Seal(ctx context.Context, r *adminv1.SealRequest) (*adminv1.SealResponse, error) {
	if id := s.node.id.ClusterID; r.GetClusterId() != id {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not %s", id, r.GetClusterId())
	}
	if err := s.node.topologies.SetSeal(ctx, r.GetSeal()); err != nil {
		return nil, err
	}
	state, err := s.node.recoveryState()
	return &adminv1.SealResponse{State: state}, err
}

func (n *Node) recoveryState() (*adminv1.RecoveryState, error) {
	boots, err := n.store.Boots()
	if err != nil {
		return nil, err
	}
	s := &adminv1.RecoveryState{
		Name: n.cfg.Name, Incarnation: n.id.Incarnation, DataId: n.id.DataID, Boot: boots, BootId: n.registrar.bootID,
		Seal: n.topologies.PendingSeal(), SealedGeneration: n.topologies.Seal.Load().GetGeneration(),
	}
	if t := n.topologies.Current(); t.Epoch != 0 {
		s.Topology = t.Proto()
	}
	return s, nil
}
