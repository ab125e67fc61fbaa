package connect

import (
	"cmp"
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Fetch asks the cluster for its state.
func Fetch(ctx context.Context, c *Connection) (*view.Cluster, error) {
	resp, err := c.Leader().GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	if err != nil {
		return nil, err
	}
	c.ClusterID = resp.GetTopology().GetClusterId()
	c.learnOrchestrators(resp.GetTopology())
	return view.ClusterOf(resp)
}

// FetchFresh is Fetch, but asks nodes directly that were starting when the orchestrators last checked them: they may be
// serving by now.
func FetchFresh(ctx context.Context, c *Connection) (*view.Cluster, error) {
	v, err := Fetch(ctx, c)
	if err != nil {
		return nil, err
	}
	return v, AskNodes(ctx, c, v.Pick(func(n *view.Node) bool { return n.Status.GetState() == adminv1.NodeStatus_STATE_STARTING }))
}

// AskNodes asks nodes directly for their status, all in parallel. Unlike AskAll, it notices addresses that refuse
// connections, because those nodes are down. A node that does not answer proves nothing: its address may not be
// reachable from here.
func AskNodes(ctx context.Context, c *Connection, nodes []*view.Node) error {
	return c.AtOnce(ctx, c.TimeoutOr(ConnectTimeout), len(nodes), func(ctx context.Context, ways *rpc.Router, i int) {
		if n := nodes[i]; n.Probe(ctx, ways.Transport().Dial) {
			s, _ := AskAt(ctx, ways, c.ClusterID, n.Address, view.AskStatus)
			n.SetStatus(s)
		}
	})
}

// FetchSettled is Fetch, but waits for the end of an election.
func FetchSettled(ctx context.Context, c *Connection) (*view.Cluster, error) {
	for deadline := time.Now().Add(min(view.ElectionTime, c.Timeout)); ; {
		v, err := Fetch(ctx, c)
		if err != nil || !v.Electing() || time.Now().After(deadline) || !terminal.Sleep(ctx, 500*time.Millisecond) {
			return v, err
		}
	}
}

// Await waits until no node is late, or until the time is over. It returns the last state that it saw, also with an error:
// the caller finds the nodes that are still late in it.
func Await(ctx context.Context, c *Connection, late func(*view.Node) bool) (*view.Cluster, error) {
	last, deadline := &view.Cluster{}, time.Now().Add(cmp.Or(c.Settle, SettleTimeout))
	for {
		v, err := Fetch(ctx, c)
		if err == nil {
			err = AskNodes(ctx, c, v.Pick(late))
		}
		if err != nil {
			return last, err
		}
		if len(v.Pick(late)) == 0 || !time.Now().Before(deadline) || !terminal.Sleep(ctx, settlePause) {
			return v, nil
		}
		last = v
	}
}

const (
	// SettleTimeout bounds how long a change of settings waits for the nodes, settlePause is the time
	// between two checks.
	SettleTimeout = 15 * time.Second
	settlePause   = 100 * time.Millisecond
)
