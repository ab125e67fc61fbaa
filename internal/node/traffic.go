package node

import (
	"context"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// meteredTransport returns the transport for links to other nodes. It counts the bytes between regions, for which clouds charge.
func (n *Node) meteredTransport() rpc.Transport {
	bytes := prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "kvasir", Name: "region_bytes_total", Help: "Bytes of this node's calls to the nodes of another region, and of their replies.",
	}, []string{"region"})
	n.registry.MustRegister(bytes)
	transport := n.transport
	transport.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := n.transport.Dial(ctx, address)
		t := n.fence.Topology()
		if region := t.RegionAt(address); err == nil && region != "" && region != t.RegionOf(n.id.Incarnation) {
			conn = meteredConn{conn, bytes.WithLabelValues(region)}
		}
		return conn, err
	}
	return transport
}

type meteredConn struct {
	net.Conn
	bytes prometheus.Counter
}

func (c meteredConn) Read(b []byte) (int, error)  { return c.count(c.Conn.Read(b)) }
func (c meteredConn) Write(b []byte) (int, error) { return c.count(c.Conn.Write(b)) }

func (c meteredConn) count(n int, err error) (int, error) {
	c.bytes.Add(float64(n))
	return n, err
}
