// Package sentinel lets a node answer as a Redis Sentinel, so that clients in Sentinel mode need no load balancer. It decides which nodes
// to name, and which events to send. It promotes nothing, asks no other node for agreement, and checks no permissions. See DESIGN.md.
package sentinel

import (
	"crypto/sha256"
	"fmt"
	"net"
	"slices"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
)

// Port is one of the ports at which a node serves Redis clients. Each port always reports the same role.
type Port uint8

// The ports of a node.
const (
	// RedisPort reports the role of a master.
	RedisPort Port = iota
	SentinelPort
	ReplicaPort
	ports
)

// Node is a node that serves Redis clients.
type Node struct {
	Incarnation uint64
	// Addresses has the host:port of each port, or "" if the node lacks that port.
	Addresses [ports]string
	// slow is set if its disk or network is much slower than those of most nodes.
	slow bool
}

// View is what a node tells Sentinel clients about one namespace. It is never changed.
type View struct {
	// Master runs the writes of the namespace. While the view is cut off, it is the node that was named last.
	Master Node
	// Replicas are the nodes whose replica ports are named to clients.
	Replicas []Node
	// CutOff is set if this node reaches no majority of the namespace's replicas, so that clients should ask another node.
	CutOff bool
	// StandbyOf is the cluster of the primary if the namespace is a standby. Otherwise it is "".
	StandbyOf string

	self Node
	// others are the other nodes that can be asked as Sentinels.
	others []Node
	// silent are the replicas of the namespace that have not answered.
	silent []uint64
	// answered is how many have, and quorum how many have to.
	answered, quorum int
}

// survey is the result of asking some nodes for their ports.
type survey struct {
	self  uint64
	ports map[uint64]*roster.Port
	slow  func(node uint64) bool
}

func (s survey) node(incarnation uint64) Node {
	p := s.ports[incarnation]
	return Node{
		Incarnation: incarnation, slow: s.slow(incarnation),
		Addresses: [...]string{RedisPort: p.GetAddress(), SentinelPort: p.GetSentinelAddress(), ReplicaPort: p.GetReplicaAddress()},
	}
}

// view returns the view of a namespace, given its replicas in the order in which they become the proposer.
func (s survey) view(proposers []uint64) View {
	v := View{self: s.node(s.self), quorum: len(proposers)/2 + 1}
	var quick, slow []Node
	for _, incarnation := range proposers {
		if s.ports[incarnation] == nil {
			v.silent = append(v.silent, incarnation)
			continue
		}
		v.answered++
		switch n := s.node(incarnation); {
		case n.Addresses[RedisPort] == "":
		case n.slow:
			slow = append(slow, n)
		default:
			quick = append(quick, n)
		}
	}
	serving := slices.Concat(quick, slow)
	if len(serving) == 0 { // any node serves every key, only with one more hop
		serving = []Node{v.self}
	}
	v.Master = serving[0]
	v.CutOff = v.answered < v.quorum || v.Master.Addresses[RedisPort] == ""
	v.Replicas = readable(serving[1:])
	// Libraries try Sentinels in the order of the list, and most need one when the master hangs. So the master comes last.
	v.others = slices.DeleteFunc(slices.Concat(serving[1:], serving[:1]), func(n Node) bool { return n.Incarnation == s.self })
	return v
}

// readable returns the nodes that have a replica port. It includes slow nodes only if there are no others.
func readable(nodes []Node) []Node {
	all := having(nodes, ReplicaPort)
	if quick := slices.DeleteFunc(slices.Clone(all), func(n Node) bool { return n.slow }); len(quick) > 0 {
		return quick
	}
	return all
}

func having(nodes []Node, p Port) []Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.Addresses[p] == "" })
}

// HasMaster reports whether the view names a master to clients.
func (v View) HasMaster() bool { return !v.CutOff && v.StandbyOf == "" }

// sentinelPort returns the port of the other Sentinels, for a client that is connected to a port. A client that was given Redis ports
// gets Redis ports, because its firewall may admit no others.
func sentinelPort(connected Port) Port {
	if connected == SentinelPort {
		return SentinelPort
	}
	return RedisPort
}

// sentinels returns the other Sentinels, for a client that is connected to a port.
func (v View) sentinels(connected Port) []Node { return having(v.others, sentinelPort(connected)) }

// HostAndPort returns the parts of the address of a port. Both are "" if the node lacks the port.
func (n Node) HostAndPort(p Port) (host, port string) {
	host, port, _ = net.SplitHostPort(n.Addresses[p])
	return host, port
}

// RunID returns an identifier of the form that Redis uses, which depends only on the arguments.
func RunID(of ...any) string { return fmt.Sprintf("%.20x", sha256.Sum256(fmt.Append(nil, of...))) }
