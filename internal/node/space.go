package node

import (
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// checkSpaceForCopies returns an error while a node with slots is low on disk space. Conversions, standbys and restores write to all
// of these nodes, and must leave their reserves to clients.
func (n *Node) checkSpaceForCopies() error {
	low := n.peers.Low()
	if len(low) == 0 || mutant.On("copy-takes-the-reserve") {
		return nil
	}
	t := n.fence.Topology()
	for _, incarnation := range low {
		peer := t.Node(incarnation)
		if peer != nil && peer.Role == topology.Data && t.HasDataOn(incarnation) {
			return kverror.Errorf(codes.ResourceExhausted, kverror.ReasonDiskFull,
				"not enough disk space: %s keeps the rest of its disk for the writes of clients; add a node or disk space", peer.Name)
		}
	}
	return nil
}

// Restore stores restored records, unless they would take the space that is kept for clients. kvctl can continue such a restore later.
func (s kvService) Restore(ctx context.Context, r *kvv1.RestoreRequest) (*kvv1.RestoreResponse, error) {
	if err := s.node.checkSpaceForCopies(); err != nil {
		return nil, err
	}
	return s.Coordinator.Restore(ctx, r)
}
