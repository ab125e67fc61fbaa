package ring

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// nodeUse is what a node reports that it holds and does.
type nodeUse struct {
	incarnation    uint64
	vnodes         []*adminv1.VnodeUse
	loads          []*adminv1.VnodeLoad
	records, bytes uint64
	// perSecond is how many operations it coordinates in a second.
	perSecond float64
	status    *adminv1.NodeStatus
}

// ringUse is what the nodes hold that reported it, by incarnation.
type ringUse map[uint64]*nodeUse

// useTimeout bounds how long nodes may take to report what they hold.
const useTimeout = 2 * time.Second

// nodeUses asks all data nodes what they hold. failed says which ones did not report it, and why.
func nodeUses(ctx context.Context, cluster *connect.Connection, t *topology.Topology) (_ ringUse, failed []string, _ error) {
	nodes := connect.Unanswered[*nodeUse](t, func(n *topology.Node) bool { return n.Role == topology.Data })
	if err := connect.AskAll(ctx, cluster, nodes, cluster.TimeoutOr(useTimeout), askUse); err != nil {
		return nil, nil, err
	}
	out := ringUse{}
	for _, n := range nodes {
		switch {
		case n.Err != nil:
			failed = append(failed, fmt.Sprintf("%s does not report what it holds: %s", n.Name, kverror.AsError(n.Err).Message))
		case n.Answer.incarnation != n.Incarnation:
			failed = append(failed, fmt.Sprintf("%s, #%d, does not report what it holds: #%d answers at %s",
				n.Name, n.Incarnation, n.Answer.incarnation, n.Address))
		default:
			out[n.Incarnation] = n.Answer
		}
	}
	return out, failed, nil
}

func askUse(ctx context.Context, cc *grpc.ClientConn) (*nodeUse, error) {
	resp, err := adminv1.NewStatusServiceClient(cc).GetNodeUse(ctx, &adminv1.GetNodeUseRequest{})
	if err != nil {
		return nil, err
	}
	status, err := view.AskStatus(ctx, cc)
	if err != nil {
		return nil, err
	}
	u := &nodeUse{
		incarnation: status.GetIncarnation(), vnodes: resp.GetVnodes(), loads: resp.GetLoads(), perSecond: view.OperationsPerSecond(status),
		status: status,
	}
	for _, v := range u.vnodes {
		u.records += v.GetRecords()
		u.bytes += v.GetBytes()
	}
	return u, nil
}
