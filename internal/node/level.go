package node

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// levelRaiser has the requests that need a higher level share one question to the orchestrators.
type levelRaiser struct {
	calls   singleflight.Group
	refused atomic.Pointer[levelRefusal]
}

type levelRefusal struct {
	err error
	at  time.Time
}

const (
	// refusalTTL is for how long requests get the last refusal. Each question makes the leader ask all processes.
	refusalTTL   = time.Second
	raiseTimeout = 3 * time.Second
)

// raiseLevel returns once the topology has a level, for a request that is the first to need it.
func (n *Node) raiseLevel(ctx context.Context, level topology.Level) error {
	if n.fence.Topology().Level >= level {
		return nil
	}
	if r := n.levelRaiser.refused.Load(); r != nil && time.Since(r.at) < refusalTTL {
		return r.err
	}
	select {
	case r := <-n.levelRaiser.calls.DoChan(string(rune(level)), func() (any, error) { return nil, n.requestLevel(level) }):
		return r.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *Node) requestLevel(level topology.Level) error {
	ctx, cancel := context.WithTimeout(context.Background(), raiseTimeout)
	defer cancel()
	resp, err := adminv1.NewControlServiceClient(n.leader).RaiseLevel(ctx, &adminv1.RaiseLevelRequest{ClusterId: n.id.ClusterID, Level: uint32(level)})
	if err == nil {
		err = n.topologies.Refresh(ctx, resp.GetEpoch())
	}
	switch e := kverror.AsError(err); {
	case err == nil:
		return nil
	case e.Code == codes.Unimplemented:
		err = kverror.Errorf(codes.FailedPrecondition, kverror.ReasonOlderSoftware, "transactions need newer software on every node and orchestrator: upgrade the orchestrators first")
	case e.Reason == kverror.ReasonOlderSoftware:
		err = e
	default:
		err = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the orchestrators have to agree before the first transaction of a cluster: %s", e.Message)
	}
	n.levelRaiser.refused.Store(&levelRefusal{err, time.Now()})
	return err
}
