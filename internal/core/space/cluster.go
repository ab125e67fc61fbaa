package space

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Cluster is a ring with the disks of its nodes.
type Cluster struct {
	topology *topology.Topology
	disks    map[uint64]Disk
	slots    map[uint64]int
}

// Of returns the disks of a cluster. status returns nil for a node that is down, because its last figures may be of any age.
func Of(t *topology.Topology, status func(incarnation uint64) *adminv1.NodeStatus) *Cluster {
	c := &Cluster{topology: t, disks: make(map[uint64]Disk, len(t.Nodes)), slots: t.SlotCounts(quorum.MaxN)}
	for i := range t.Nodes {
		incarnation := t.Nodes[i].Incarnation
		c.disks[incarnation] = DiskOf(status(incarnation))
	}
	return c
}

// Disk returns the disk of a node.
func (c *Cluster) Disk(incarnation uint64) Disk { return c.disks[incarnation] }

// Grown returns the cluster after each node has stored some percent more.
func (c *Cluster) Grown(percent uint64) *Cluster {
	grown := &Cluster{topology: c.topology, disks: make(map[uint64]Disk, len(c.disks)), slots: c.slots}
	for incarnation, d := range c.disks {
		more := min(d.Used*percent/100, d.Available)
		d.Used += more
		d.Available -= more
		grown.disks[incarnation] = d
	}
	return grown
}

// Demand is how many bytes a plan adds to each node, by incarnation. What a node hands over is not subtracted, because the node
// deletes it only after the move.
type Demand map[uint64]uint64

// SlotBytes estimates the size of a slot that moves away from a node: the mean size of that node's slots. If that node is down, or is
// 0 because the slot is new, the other replicas of the vnode count.
func (c *Cluster) SlotBytes(vnode uint32, from uint64) uint64 {
	if bytes := c.meanSlotBytes(from); bytes > 0 {
		return bytes
	}
	var sum, known uint64
	for _, slot := range c.topology.Ring[vnode].Slots {
		if bytes := c.meanSlotBytes(slot.Node); bytes > 0 {
			sum += bytes
			known++
		}
	}
	return sum / max(known, 1)
}

func (c *Cluster) meanSlotBytes(incarnation uint64) uint64 {
	if c.slots[incarnation] == 0 {
		return 0
	}
	return c.disks[incarnation].Used / uint64(c.slots[incarnation])
}

// OnDisk estimates the disk space of one replica of a namespace, from the size of its keys and values. Stores compress, so the result is
// at most the space of one replica of all data.
func (c *Cluster) OnDisk(recordBytes uint64) uint64 {
	all := uint64(0)
	for vnode := range c.topology.Ring {
		all += c.SlotBytes(uint32(vnode), 0)
	}
	if all == 0 {
		return recordBytes
	}
	return min(recordBytes, all)
}

// Namespace returns the demand of a new namespace with n replicas of some bytes each. Without partition keys, all its records are
// in one vnode, which may be on any node. Shards count as equally large, on the vnodes that they would get.
func (c *Cluster) Namespace(n int, rule partition.Rule, bytes uint64) Demand {
	demand := Demand{}
	if shards := rule.Shards(); shards > 0 {
		for _, vnode := range c.topology.WithShardsPlaced(topology.Namespace{N: n, Partition: rule}).ShardVnodes.All() {
			slots := c.topology.Ring[vnode].Slots
			for _, slot := range slots[:min(n, len(slots))] {
				demand[slot.Node] += bytes / uint64(shards)
			}
		}
		return demand
	}
	for incarnation, slots := range c.topology.SlotCounts(n) {
		share := float64(slots) / float64(len(c.topology.Ring))
		if rule == partition.None {
			share = 1
		}
		demand[incarnation] = uint64(share * float64(bytes))
	}
	return demand
}

// Shortage is a node on which a plan does not fit.
type Shortage struct {
	Node *topology.Node
	// Need is what the plan adds to the node, and Room what it may add, in bytes.
	Need, Room uint64
}

// String describes the shortage to people.
func (s Shortage) String() string {
	const mib = 1 << 20
	return fmt.Sprintf("%s would receive about %d MiB, and has disk space for %d MiB", s.Node.Name, (s.Need+mib-1)/mib, s.Room/mib)
}

// Shortages returns the nodes on which a demand does not fit, in the order of the topology. Without any, the plan fits.
func (c *Cluster) Shortages(demand Demand) (out []Shortage) {
	for i := range c.topology.Nodes {
		n := &c.topology.Nodes[i]
		need, receives := demand[n.Incarnation]
		disk := c.disks[n.Incarnation]
		if receives && !disk.Fits(need) {
			out = append(out, Shortage{Node: n, Need: need, Room: disk.Room()})
		}
	}
	return out
}

// Reason is that of the errors of Check.
const Reason = "NO_DISK_SPACE"

// Check returns a refusal for people if a demand does not fit.
func (c *Cluster) Check(demand Demand) error {
	shortages := c.Shortages(demand)
	if len(shortages) == 0 {
		return nil
	}
	first := shortages[0]
	message := fmt.Sprintf("not enough disk space: %s; add a node or disk space", first)
	if len(shortages) > 1 {
		message = fmt.Sprintf("not enough disk space on %d nodes: %s; add nodes or disk space", len(shortages), first)
	}
	return topology.Refuse(topology.Precondition, Reason, message, "node", first.Node.Name)
}
