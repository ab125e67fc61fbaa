// Package capacity is autoscaling by target tracking, as in Amazon EC2 Auto Scaling and the Horizontal Pod Autoscaler of
// Kubernetes. It decides from the reported load how many data nodes the cluster should have, and explains why. It is pure:
// it reads no clock, stores nothing, and neither launches nor drains a node. The orchestrators agree on its State.
//
// For every load with a target, n nodes at a mean of m need n·m/target nodes to reach the target. The
// load that needs the most nodes decides. These rules apply in addition:
//
//   - Hysteresis. Fewer nodes are enough only if they stay 15% below every target, and if loads
//     without a target stay below 85%. So a scale-down does not lead to a scale-up, and nothing
//     happens under a steady load.
//   - Time. More nodes must be needed for a minute, or for a fifth of the cooldown if that is less.
//     Fewer must be enough for 15 minutes, or three cooldowns, without interruption, because a node
//     that leaves and returns copies all its data twice. Of the numbers that were enough in the
//     last half of that time, the highest counts. There is a cooldown between two scale-ups, and
//     between any scaling and a scale-down. A scale-up does not wait for the cooldown of a
//     scale-down: load that returns is worse than an unneeded node.
//   - One change at a time. While nodes are being launched, wait to join or leave, or slots move,
//     load does not count. Afterwards it is measured for another minute.
//   - Unknown loads. For a scale-up, a node whose load is unknown has the mean of the others.
//     Meanwhile no node leaves. Load decides nothing if that of half the nodes is unknown, or while
//     the orchestrators consider no node dead because too many seem to be.
//   - Bounds. Below min_capacity, nodes are launched at once, whatever else is in progress, to
//     replace lost ones. Above max_capacity, nodes leave whatever the load. The leader drains
//     them only if their data fits (package space). In one step, a group at most doubles or loses a quarter.
//
// # The most loaded node
//
// A mean hides a node that is overloaded. So the most loaded node can ask for more nodes, too: if
// it is more than halfway between the target and its full capacity, or more than 25% above the
// target if that is less. More nodes help if it has more than its share of a load that can be
// spread. They do not help if a single key or a few vnodes are hot, because these are as hot on any
// node. Load alone does not tell the two cases apart. So the most loaded node can ask for at most a
// quarter more nodes than the mean does, and at least one. A hot spot then costs a few nodes, and
// never takes a group to its maximum. While there is a hot spot, no node leaves, since that could
// only make it hotter.
//
// # Disks
//
// A full disk stops a node, and a new node has its share of the data only after its launch and the
// copying. So the growth of disks counts in addition to their target. Nodes are needed now if the
// fullest disk would be full within a cooldown and twice the time that a new node needs to get its
// share.
package capacity

import (
	"math"
	"time"
)

// Node is a registered data node, with or without slots, by its last report.
type Node struct {
	Incarnation uint64
	Zone        string
	// Member is set if it has slots. A node without slots is a spare that waits to join.
	Member bool
	// Fixed is set if it cannot be ended, and so never leaves.
	Fixed bool
	// Leaving is set if it is being drained or was given up for lost. It does not count as
	// capacity.
	Leaving bool
	// Known is set if it is healthy and has reported its load recently.
	Known bool
	// CPU is how much it uses of what it may use, 0 to 1.
	CPU float64
	// DiskUsed and DiskTotal are in bytes. A report without DiskTotal is ignored.
	DiskUsed, DiskTotal uint64
	// Operations is in operations a second. It counts only if it has a target.
	Operations float64
}

// Observation is what the leader knows about the cluster at one time.
type Observation struct {
	// AtMillis is the time, in milliseconds since 1970: more than 0.
	AtMillis int64
	Nodes    []Node
	// Launching has the zones of nodes that are being launched and have not registered yet. A
	// launch that was given up must not be in it, or the group waits for it forever. A launch that
	// is tried again must stay in it, or every attempt leads to further nodes.
	Launching []string
	// Moving is set while slots move or are filled, for whatever reason.
	Moving bool
	// Whole is set if every slot of every vnode has its data.
	Whole bool
	// Frozen is set while too many nodes are unhealthy for any to be replaced.
	Frozen bool
	// LargestN is the largest N of all namespaces.
	LargestN int
	// LaunchTime is how long a launched node takes to register. 0 means two minutes.
	LaunchTime time.Duration
	// FillBytesPerSecond is how fast a new node is filled. 0 means 16 MiB/s.
	FillBytesPerSecond float64
}

// State is what Decide remembers between two observations. The zero State is the beginning. Times
// are in milliseconds since 1970, and 0 means never.
//
// The orchestrators must agree on LastUpMillis and LastDownMillis together with the decision that
// sets them. The other fields may be old when a new leader starts from them. After a gap of a
// minute, Decide measures again how long the load has needed another number of nodes, and so waits
// longer.
type State struct {
	LastUpMillis, LastDownMillis int64
	// AtMillis is the time of the last observation whose load counted.
	AtMillis int64
	// Nodes is how many there were then, and CalmMillis since when no change has been in progress.
	Nodes      int
	CalmMillis int64
	// AboveMillis is since when more nodes have been needed, and BelowMillis since when fewer have
	// been enough. The latter has to last for some time: BelowEnough is the highest number that was
	// enough in the present half of that time, and BelowBefore in the half before.
	AboveMillis, BelowMillis int64
	BelowEnough, BelowBefore int
	// DiskBytes is how much of all disks was in use at DiskMillis, and DiskGrowth how fast that
	// grows, in bytes a second.
	DiskMillis int64
	DiskBytes  float64
	DiskGrowth float64
}

// Action is what a decision does.
type Action uint8

// The actions.
const (
	None Action = iota
	Up
	Down
)

// String writes an action for people.
func (a Action) String() string {
	return [...]string{None: "none", Up: "scale up", Down: "scale down"}[a]
}

// MarshalText writes an action as String does.
func (a Action) MarshalText() ([]byte, error) { return []byte(a.String()), nil }

// Decision says how many nodes to launch or drain, and why.
type Decision struct {
	Action Action
	// Count is how many nodes to launch or drain.
	Count int
	// Desired is how many nodes there are afterwards, including those that are being launched.
	Desired int
	// Zones has the zone of every node to launch, and Leave the nodes to drain. See launchZones and
	// leavers.
	Zones []string
	Leave []uint64
	// Signals are the loads on which the decision is based, as far as they are known.
	Signals []Signal
	// Why explains the decision to people. Waits is what a needed action waits for, or why the load
	// does not count at present.
	Why   string
	Waits []string
}

// The names of signals.
const (
	CPU        = "cpu"
	Disk       = "disk"
	Operations = "operations"
	// TimeToFull is in how many seconds the fullest disk will be full. Its target is how long that
	// must take.
	TimeToFull = "time_to_full"
)

// Signal is a load, with the number of nodes that it needs.
type Signal struct {
	Name string
	// Mean is the mean of the nodes whose load is known, Peak that of the most loaded one,
	// PeakNode.
	Mean, Peak float64
	PeakNode   uint64
	// Target is 0 if none is set. Such a load never adds nodes, but may keep nodes from leaving.
	Target float64
	// PeakLimit is the highest load that a single node may have.
	PeakLimit float64
	// Wants is how many nodes are needed to be at the target. Enough is how many stay so far below
	// it that others may leave. It is never less than Wants.
	Wants, Enough int
	// HotSpot is set if the most loaded node is above its limit, and more nodes would not help.
	HotSpot bool
}

// value writes a value of the signal.
func (s *Signal) value(f float64) string {
	switch s.Name {
	case Operations:
		return number(f) + "/s"
	case TimeToFull:
		return span(time.Duration(min(f, math.MaxInt64/2e9) * float64(time.Second)))
	}
	return percent(f)
}
