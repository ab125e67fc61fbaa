package console

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

const (
	// maxConnections bounds those that are kept. Further ones are closed after their call.
	maxConnections = 32
	// endpointTimeout is how long an endpoint may take. A node tries the orchestrators for half of that before it answers by itself.
	endpointTimeout = 5 * time.Second
)

// connections are kept while somebody looks: a handshake costs several times as much as a question. As a grpc.ClientConnInterface
// they lead to any endpoint, for calls that change nothing.
type connections struct {
	transport rpc.Transport
	endpoints []string
	// first is the index of the endpoint that is asked first.
	first atomic.Int32
	mu    struct {
		sync.Mutex
		kept map[string]*grpc.ClientConn // nil once they are closed
	}
}

func newConnections(transport rpc.Transport, endpoints []string) *connections {
	c := &connections{transport: transport, endpoints: endpoints}
	c.mu.kept = map[string]*grpc.ClientConn{}
	return c
}

// with calls a function with a connection to an address.
func (c *connections) with(address string, call func(*grpc.ClientConn) error) (err error) {
	c.mu.Lock()
	cc, kept := c.mu.kept[address]
	if !kept {
		cc, err = c.transport.NewConn(address) // it connects with the first call
		if kept = err == nil && c.mu.kept != nil && len(c.mu.kept) < maxConnections; kept {
			c.mu.kept[address] = cc
		}
	}
	c.mu.Unlock()
	if err != nil {
		return err
	}
	if !kept {
		defer cc.Close()
	}
	return call(cc)
}

// keepOnly closes the connections to addresses that are neither an endpoint nor of a node of a topology.
func (c *connections) keepOnly(t *topology.Topology) {
	var gone []*grpc.ClientConn
	c.mu.Lock()
	for address, cc := range c.mu.kept {
		if !slices.Contains(c.endpoints, address) && !slices.ContainsFunc(t.Nodes, func(n topology.Node) bool { return n.Address == address }) {
			gone = append(gone, cc)
			delete(c.mu.kept, address)
		}
	}
	c.mu.Unlock()
	for _, cc := range gone {
		cc.Close()
	}
}

func (c *connections) close() {
	c.mu.Lock()
	kept := c.mu.kept
	c.mu.kept = nil
	c.mu.Unlock()
	for _, cc := range kept {
		cc.Close()
	}
}

// Invoke implements grpc.ClientConnInterface.
func (c *connections) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) (err error) {
	for i, left := int(c.first.Load()), len(c.endpoints); left > 0 && ctx.Err() == nil; left-- {
		err = c.with(c.endpoints[i], func(cc *grpc.ClientConn) error {
			ctx, cancel := context.WithTimeout(ctx, endpointTimeout)
			defer cancel()
			return cc.Invoke(ctx, method, request, response, opts...)
		})
		if err == nil {
			return nil
		}
		if e := kverror.AsError(err); e.Reason == kverror.ReasonNoLeader || e.Code != codes.Unavailable && e.Code != codes.DeadlineExceeded {
			return e
		}
		i = (i + 1) % len(c.endpoints)
		c.first.Store(int32(i))
	}
	if err == nil {
		return errNoAnswer
	}
	return kverror.AsError(err)
}

// NewStream implements grpc.ClientConnInterface.
func (c *connections) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.New("the console opens no streams")
}
