package node

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// wayTo returns the address at which this node reaches a process of the cluster, for clients that cannot
// reach it themselves. In a cluster without TLS anybody can register a node with any address. So wayTo
// accepts the address of another node only if that node has answered there.
func (n *Node) wayTo(address string) (string, error) {
	t := n.fence.Topology()
	for i := range t.Orchestrators {
		if t.Orchestrators[i].Address == address {
			return address, nil
		}
	}
	for i := range t.Nodes {
		p := &t.Nodes[i]
		if p.Address != address {
			continue
		}
		if p.Incarnation == n.id.Incarnation {
			return address, nil
		}
		if l := n.peers.Link(p.Incarnation); l != nil && l.Up() {
			return l.Address(), nil
		}
		return "", kverror.Errorf(codes.Unavailable, kverror.ReasonNoWay, "node %s does not answer node %s", p.Name, n.cfg.Name).With("node", p.Name)
	}
	return "", kverror.Errorf(codes.NotFound, kverror.ReasonNoWay, "no process of the cluster has the address %q", address).With("address", address)
}
