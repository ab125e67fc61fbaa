package connect

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// Answered is a node and what it answered.
type Answered[T any] struct {
	*topology.Node
	Answer T
	Err    error
}

// Call is a request to the process that a connection leads to.
type Call[T any] func(context.Context, *grpc.ClientConn) (T, error)

// Unanswered returns the nodes that keep accepts, sorted by name, before they are asked.
func Unanswered[T any](t *topology.Topology, keep func(*topology.Node) bool) (nodes []Answered[T]) {
	for i := range t.Nodes {
		if n := &t.Nodes[i]; keep(n) {
			nodes = append(nodes, Answered[T]{Node: n})
		}
	}
	slices.SortStableFunc(nodes, func(a, b Answered[T]) int { return display.CompareNames(a.Name, b.Name) })
	return nodes
}

func AnyNode(*topology.Node) bool { return true }

// AskEach calls the node that name holds, or all nodes in parallel if it is empty. It returns those that
// answered and warns of the others. It is an error if none answers.
func AskEach[T any](
	ctx context.Context, term *terminal.Terminal, cluster *Connection, name []string, ask Call[T],
) (*topology.Topology, []Answered[T], error) {
	t, err := cluster.Topology(ctx)
	if err != nil {
		return nil, nil, err
	}
	keep := AnyNode
	if len(name) > 0 {
		asked, err := ResolveNode(t, name[0])
		if err != nil {
			return nil, nil, err
		}
		keep = func(n *topology.Node) bool { return n == asked }
	}
	nodes := Unanswered[T](t, keep)
	if err := AskAll(ctx, cluster, nodes, cluster.Timeout, ask); err != nil {
		return nil, nil, err
	}
	var out []Answered[T]
	for _, n := range nodes {
		e := kverror.AsError(n.Err)
		switch {
		case e == nil:
			out = append(out, n)
		case e.Refused(): // as by all others
			return nil, nil, e
		case len(nodes) > 1:
			term.Warn("%s: %s", n.Name, e.Message)
		}
	}
	if len(out) == 0 && len(nodes) > 0 {
		first := kverror.AsError(nodes[0].Err)
		return nil, nil, kverror.Errorf(codes.Unavailable, first.Reason, "%s: %s", nodes[0].Name, first.Message)
	}
	return t, out, nil
}

// TimeoutOr returns the timeout of a request that is usually given up early, so that a node that hangs does not delay the command.
// A --timeout above the default says that the user wants to wait for slow nodes.
func (c *Connection) TimeoutOr(usual time.Duration) time.Duration {
	if c.Timeout > terminal.DefaultTimeout {
		return c.Timeout
	}
	return min(c.Timeout, usual)
}

// AskAll calls nodes directly, all in parallel, and notes what each answered or why it did not.
func AskAll[T any](ctx context.Context, cluster *Connection, nodes []Answered[T], timeout time.Duration, ask Call[T]) error {
	return cluster.AtOnce(ctx, timeout, len(nodes), func(ctx context.Context, ways *rpc.Router, i int) {
		nodes[i].Answer, nodes[i].Err = AskAt(ctx, ways, cluster.ClusterID, nodes[i].Address, ask)
		if e := kverror.AsError(nodes[i].Err); e != nil && e.TimedOut() && !errors.Is(ctx.Err(), context.Canceled) {
			nodes[i].Err = cluster.timedOut(nodes[i].Address, timeout)
		}
	})
}

// AtOnce calls do for 0 to n-1 in parallel, with the ways to the processes of the cluster.
func (c *Connection) AtOnce(ctx context.Context, timeout time.Duration, n int, do func(ctx context.Context, ways *rpc.Router, i int)) error {
	at, err := c.Resolve()
	if err != nil {
		return err
	}
	ways, err := c.ways(at)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { do(ctx, ways, i) })
	}
	calls.Wait()
	return nil
}

// AskAt calls the process of a cluster that has an address.
func AskAt[T any](ctx context.Context, ways *rpc.Router, clusterID, address string, ask Call[T]) (answer T, _ error) {
	for {
		cc, err := dial(ctx, ways.Transport(), address)
		if err != nil {
			return answer, err
		}
		answer, err = ask(rpc.MeantFor(ctx, clusterID), cc)
		cc.Close()
		if !ways.IsWrongCluster(address, err) {
			return answer, err
		}
	}
}

// AskOne calls one process directly.
func AskOne[T any](ctx context.Context, cluster *Connection, at *topology.Node, timeout time.Duration, ask Call[T]) (T, error) {
	one := []Answered[T]{{Node: at}}
	if err := AskAll(ctx, cluster, one, timeout, ask); err != nil {
		return one[0].Answer, err
	}
	return one[0].Answer, one[0].Err
}
