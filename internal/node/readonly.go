package node

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func (s repairService) SettleNamespace(ctx context.Context, r *adminv1.SettleNamespaceRequest) (*adminv1.SettleNamespaceResponse, error) {
	n := s.node
	if err := n.refuseClients(); err != nil {
		return nil, err
	}
	if len(r.GetResumeToken()) == 0 {
		if err := n.checkAllApplied(ctx, r.GetEpoch()); err != nil {
			return nil, err
		}
	}
	ns := n.fence.Topology().Namespace(r.GetNamespace())
	if ns == nil || !ns.ReadOnly && ns.Cutover == topology.NoCutover {
		return nil, kverror.Errorf(codes.Aborted, kverror.ReasonNamespaceChanged, "namespace %s was made writable, swapped or dropped meanwhile", r.GetNamespace())
	}
	// A newcomer takes writes before it is read, so the comparison would miss one that it alone has.
	if ns.AlsoN != 0 || slices.ContainsFunc(n.fence.Topology().Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 }) {
		return nil, kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "replicas are moving (wait for the operation that kvctl operation ls shows)")
	}
	next, err := n.coordinator.SettleNamespace(ctx, ns, r.GetResumeToken())
	if err != nil {
		return nil, kverror.AsError(err)
	}
	return &adminv1.SettleNamespaceResponse{ResumeToken: next}, nil
}

// checkAllApplied returns an error unless this node and all nodes with slots have applied an epoch. It names those that may not have.
func (n *Node) checkAllApplied(ctx context.Context, epoch uint64) error {
	if n.topologies.Applied() < epoch {
		return errNotApplied(epoch, n.cfg.Name)
	}
	var late []string
	t := n.fence.Topology()
	for _, o := range n.clusterStatus(ctx).GetNodes() {
		peer := t.Node(o.GetHealth().GetIncarnation())
		if peer != nil && peer.Role == topology.Data && t.HasDataOn(peer.Incarnation) && !t.Lost(peer.Incarnation) && o.GetStatus().GetEpoch() < epoch {
			late = append(late, peer.Name)
		}
	}
	if len(late) > 0 {
		return errNotApplied(epoch, late...)
	}
	return nil
}

func errNotApplied(epoch uint64, nodes ...string) error {
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "epoch %s is not confirmed by %s (every node with slots must be running, or be replaced)",
		topology.EpochString(epoch), strings.Join(nodes, ", "))
}
