// Package cluster lets a node answer as a master of a Redis Cluster, so that cluster clients send each command straight to its proposer. It
// decides which node to name for each hash slot, and which keys a node lists. It moves no data, asks no other node for agreement, and
// checks no permissions. See DESIGN.md.
package cluster

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Node is a node that serves cluster clients.
type Node struct {
	Incarnation uint64
	// Address is the host:port of its cluster port.
	Address string
}

// ID returns an identifier of the form that Redis uses.
func (n Node) ID() string { return fmt.Sprintf("%040x", n.Incarnation) }

func (n Node) hostAndPort() (host string, port int) {
	host, number, _ := net.SplitHostPort(n.Address)
	port, _ = strconv.Atoi(number)
	return host, port
}

// endpoint returns the address as Redis writes it, which is without brackets around an IPv6 address.
func (n Node) endpoint() string {
	host, port := n.hostAndPort()
	return fmt.Sprintf("%s:%d", host, port)
}

// Range is the slots from First to Last, including both.
type Range struct {
	First, Last int
	Master      Node
}

// Map is what a node tells cluster clients about one namespace. It is never changed.
type Map struct {
	Self Node
	// Nodes are those that clients can connect to, with or without slots. Self is one of them.
	Nodes []Node
	// Ranges cover all slots, in order. There are none if the node has been cut off since a client first asked it.
	Ranges []Range
	// Since is when the ranges last changed.
	Since time.Time
	// CutOff is set if this node reaches no majority of the namespace's nodes. The nodes and ranges are then those that it named last.
	CutOff bool
	// Own are the slots whose master is this node. Covered also has those that it has lost within the last HandoverTime.
	Own, Covered Slots

	handovers []handover
}

// HandoverTime is how long a node still lists the keys of slots that it has lost, and sends their events. Clients need that time to
// learn of the new master.
const HandoverTime = time.Minute

// handover is the slots that a node had before a change, and until when it covers them.
type handover struct {
	slots *Slots
	until time.Time
}

// MasterOf returns the master of a slot.
// REQUIRES: the map has ranges.
func (m *Map) MasterOf(slot int) Node {
	i := sort.Search(len(m.Ranges), func(i int) bool { return m.Ranges[i].Last >= slot })
	return m.Ranges[i].Master
}

// survey is what a node knows about the nodes at a point in time.
type survey struct {
	topology *topology.Topology
	self     Node
	// addresses has the cluster port of each live node that has one.
	addresses   map[uint64]string
	alive, slow func(node uint64) bool
	now         time.Time
}

// next returns the map of a namespace that follows another one, which is empty at first.
func (s *survey) next(ns *topology.Namespace, before *Map) *Map {
	m := &Map{Self: s.self, Nodes: before.Nodes, Ranges: before.Ranges, Since: before.Since, CutOff: true}
	if ranges := s.ranges(ns); ranges != nil {
		m.Nodes, m.Ranges, m.CutOff = s.nodes(), ranges, false
	}
	for _, r := range m.Ranges {
		if r.Master.Incarnation == s.self.Incarnation {
			m.Own.addRange(r.First, r.Last)
		}
	}
	m.handovers = slices.DeleteFunc(slices.Clone(before.handovers), func(h handover) bool { return !s.now.Before(h.until) })
	if !slices.Equal(m.Ranges, before.Ranges) {
		m.Since = s.now
		m.handovers = append(m.handovers, handover{new(before.Own), s.now.Add(HandoverTime)})
	}
	m.Covered = m.Own
	for _, h := range m.handovers {
		m.Covered.addAll(h.slots)
	}
	return m
}

// ranges returns the ranges of a namespace, or nil if this node is cut off, or knows no master.
func (s *survey) ranges(ns *topology.Namespace) (ranges []Range) {
	if !s.topology.Formed() {
		return nil
	}
	members := s.members()
	proposers := s.proposers(ns)
	holders, count := slices.Concat(proposers...), len(proposers)
	if !ns.IsKeyspace() {
		holders, count = members, len(members)
	}
	if !s.reachesMajority(holders) {
		return nil
	}
	for i := range count {
		// Every node serves every key. So each can stand in for a range whose proposers have no cluster port, or that has no proposers.
		start := i % len(members)
		r := Range{First: i * partition.Slots / count, Last: (i+1)*partition.Slots/count - 1}
		r.Master = s.firstOf(slices.Concat(members[start:], members[:start]))
		if ns.IsKeyspace() {
			r.First, r.Last = ns.Partition.SlotsOf(i)
			r.Master = cmp.Or(s.firstOf(proposers[i]), r.Master)
		}
		if r.Master == (Node{}) {
			return nil
		}
		ranges = append(ranges, r)
	}
	return ranges
}

// members returns the data nodes, in the same order at every node.
func (s *survey) members() []uint64 {
	return topology.Convert(s.topology.Members(), func(n *topology.Node) uint64 { return n.Incarnation })
}

// proposers returns the replicas of each shard, in the order in which they become its proposer.
func (s *survey) proposers(ns *topology.Namespace) [][]uint64 {
	if !ns.IsKeyspace() {
		return nil
	}
	return topology.Convert(ns.Partition.Heads(), func(head []byte) []uint64 {
		return topology.Convert(s.topology.Proposers(ns, head), func(slot quorum.Slot) uint64 { return slot.Read })
	})
}

func (s *survey) reachesMajority(nodes []uint64) bool {
	distinct := slices.Compact(slices.Sorted(slices.Values(nodes)))
	distinct = slices.DeleteFunc(distinct, func(node uint64) bool { return node == 0 }) // a slot whose replica is lost
	reached := 0
	for _, node := range distinct {
		if s.alive(node) {
			reached++
		}
	}
	return 2*reached > len(distinct)
}

// firstOf chooses among some nodes as the coordinator chooses a proposer: the first live one that is not slow, or else the first live one.
// It passes over nodes without a cluster port, and returns the zero value if none is left.
func (s *survey) firstOf(candidates []uint64) (firstSlow Node) {
	for _, incarnation := range candidates {
		n := Node{incarnation, s.addresses[incarnation]}
		if n.Address == "" {
			continue
		}
		if !s.slow(incarnation) {
			return n
		}
		firstSlow = cmp.Or(firstSlow, n)
	}
	return firstSlow
}

// nodes returns the live data nodes that have a cluster port, and this node.
func (s *survey) nodes() (nodes []Node) {
	for _, incarnation := range s.members() {
		if address := s.addresses[incarnation]; address != "" {
			nodes = append(nodes, Node{incarnation, address})
		}
	}
	if !slices.Contains(nodes, s.self) {
		nodes = append(nodes, s.self)
	}
	return nodes
}
