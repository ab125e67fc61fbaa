package cutover

import (
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// nodeConns keeps one goroutine's connections to the nodes, by their addresses. close must be called.
type nodeConns struct {
	transport rpc.Transport
	open      map[string]*grpc.ClientConn
}

func (r *Runner) newNodeConns() nodeConns {
	return nodeConns{transport: r.cfg.Transport, open: map[string]*grpc.ClientConn{}}
}

func (c nodeConns) to(n *topology.Node) (*grpc.ClientConn, error) {
	if conn := c.open[n.Address]; conn != nil {
		return conn, nil
	}
	conn, err := c.transport.NewConn(n.Address)
	if err == nil {
		c.open[n.Address] = conn
	}
	return conn, err
}

func (c nodeConns) close() {
	for _, conn := range c.open {
		conn.Close()
	}
}
