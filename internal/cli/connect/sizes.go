package connect

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// sizeTimeout is how long a node may take to say what it holds.
const sizeTimeout = 2 * time.Second

// NamespaceSizes returns the sizes of all namespaces. It fails if the user may not operate the cluster, or if some vnode has no replica that answers.
// A cluster that has not formed has none.
func NamespaceSizes(ctx context.Context, cluster *Connection, t *topology.Topology) (map[uint32]view.NamespaceSize, error) {
	if !t.Formed() {
		return nil, nil
	}
	type held struct {
		use     *adminv1.GetNodeUseResponse
		counted []*adminv1.NamespaceUse
	}
	nodes := Unanswered[held](t, func(n *topology.Node) bool { return n.Role == topology.Data })
	err := AskAll(ctx, cluster, nodes, cluster.TimeoutOr(sizeTimeout), func(ctx context.Context, cc *grpc.ClientConn) (held, error) {
		use, err := adminv1.NewStatusServiceClient(cc).GetNodeUse(ctx, &adminv1.GetNodeUseRequest{})
		if err != nil {
			return held{}, err
		}
		counts, err := adminv1.NewUsageServiceClient(cc).GetNamespaceUse(ctx, &adminv1.GetNamespaceUseRequest{})
		if err != nil {
			return held{}, err
		}
		return held{use, counts.GetNamespaces()}, nil
	})
	if err != nil {
		return nil, err
	}
	var uses []*adminv1.GetNodeUseResponse
	var counted []*adminv1.NamespaceUse
	answered := map[uint64]bool{}
	for _, n := range nodes {
		uses, counted, answered[n.Incarnation] = append(uses, n.Answer.use), append(counted, n.Answer.counted...), n.Err == nil
		if e := kverror.AsError(n.Err); e != nil && err == nil {
			err = kverror.Errorf(e.Code, e.Reason, "%s: %s", n.Name, e.Message)
		}
	}
	if slices.Min(t.LiveReplicas(t.LargestN(), func(node uint64) bool { return answered[node] })) == 0 {
		return nil, cmp.Or(err, errors.New("some vnodes have no replica"))
	}
	return view.SizesOf(uses, counted), nil
}
