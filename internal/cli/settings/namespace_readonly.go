package settings

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// settleReadOnly returns when the records of a namespace that is read-only in an epoch are final. Any data node can do the work, so it asks
// the next one after a failure, until no page has succeeded for a while.
func settleReadOnly(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, name string, epoch uint64) error {
	t, err := cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	for _, l := range t.Links {
		if l.Namespace == name && l.Receives && t.WhyStopped(&l) == "" {
			term.Warn("namespace %s is linked: writes that are made in %s wait there while it is read-only", name, l.Name)
		}
	}
	nodes := t.NodesWhere(func(n *topology.Node) bool { return n.Role == topology.Data })
	r := &adminv1.SettleNamespaceRequest{Namespace: name, Epoch: epoch}
	ask := func(ctx context.Context, cc *grpc.ClientConn) (*adminv1.SettleNamespaceResponse, error) {
		return adminv1.NewRepairServiceClient(cc).SettleNamespace(ctx, r)
	}
	var failure error
	for i, progressed := 0, time.Now(); time.Since(progressed) < cmp.Or(cluster.Settle, connect.SettleTimeout); {
		resp, err := connect.AskOne(ctx, cluster, nodes[i%len(nodes)], cluster.Timeout, ask)
		switch e := kverror.AsError(err); {
		case err == nil && len(resp.GetResumeToken()) == 0:
			return nil
		case err == nil:
			if r.ResumeToken == nil {
				term.Sayf("comparing the replicas of namespace %s", name)
			}
			r.ResumeToken, progressed, failure = resp.GetResumeToken(), time.Now(), nil
			continue
		case e.Refused() || e.Reason == kverror.ReasonNamespaceChanged:
			return e
		case failure == nil || e.Reason != kverror.ReasonNotSent && e.Reason != kverror.ReasonDeadline: // a node that answers knows more
			failure = e
		}
		if i++; !terminal.Sleep(ctx, 100*time.Millisecond) {
			return ctx.Err()
		}
	}
	return failure
}
