// Package placement is zone-aware replica placement and rebalancing: it decides which node holds which slot of which vnode,
// for both kvctl and the orchestrators. It is pure and deterministic: it maps the nodes and the current assignment to a new
// assignment, and estimates what the change costs. It never executes a move.
package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// Node is a node as placement sees it.
type Node struct {
	ID           uint64
	Zone, Region string
}

// NodeOf returns a registered node as placement sees it.
func NodeOf(n *topology.Node) Node { return Node{n.Incarnation, n.Zone, n.Region} }

// Members returns the nodes that have slots.
func Members(t *topology.Topology) []Node { return topology.Convert(t.Members(), NodeOf) }

// Assignment holds the ordered nodes of every vnode's slots.
type Assignment [][]uint64

// Of returns the nodes of all slots of a ring when the moves under way are done.
func Of(t *topology.Topology) Assignment {
	out := make(Assignment, len(t.Ring))
	for i := range t.Ring {
		out[i] = topology.Convert(t.Ring[i].Slots, func(s topology.Slot) uint64 { return cmp.Or(s.Incoming, s.Node) })
	}
	return out
}

// Uses returns the N of each namespace.
func Uses(t *topology.Topology) []int {
	return topology.Convert(t.Namespaces, func(ns topology.Namespace) int { return ns.N })
}

// TooFewNodesError is returned when a vnode would need one node twice.
type TooFewNodesError struct {
	Slots, Nodes int
	Region       string
}

func (e *TooFewNodesError) Error() string {
	if e.Region != "" {
		return fmt.Sprintf("vnodes have %d slots in region %s, which need as many nodes there, and it has %d", e.Slots, e.Region, e.Nodes)
	}
	return fmt.Sprintf("vnodes have %d slots, which need as many nodes, and there are %d", e.Slots, e.Nodes)
}

// The strategies by which slots are assigned. Place knows all but StrategyReplace.
const (
	StrategyEven     = topology.PlaceEven
	StrategyWeighted = topology.PlaceWeighted
	StrategyCopysets = "copysets"
	StrategySplit    = "split"
	StrategyReplace  = "replace"
)

// StrategyOf returns the strategy by which the orchestrators place slots.
func StrategyOf(s *topology.Settings) string {
	if s.Copysets == topology.On {
		return StrategyCopysets
	}
	return s.Placement
}

func copysetsOf(t *topology.Topology, nodes []Node, held Holdings) Copysets {
	return Copysets{Layout: t.Settings.Layout(), Nodes: nodes, Uses: Uses(t), Weights: held}
}

// Sizes is what a plan knows of the vnodes. With the zero value it counts slots and shards.
type Sizes struct {
	// Held may be nil. The sizes of shards count under every strategy.
	Held Holdings
	// Weighs is set if StrategyWeighted and StrategyCopysets are to balance the bytes of all vnodes, not numbers of slots.
	Weighs bool
}

func (s Sizes) weights() Holdings {
	if !s.Weighs {
		return nil
	}
	return s.Held
}

// Place assigns all slots of a ring to some nodes by a strategy, and spreads the shards of each namespace evenly over these nodes.
func Place(t *topology.Topology, strategy string, nodes []Node, sizes Sizes) (Assignment, error) {
	next, err := placeSlots(t, strategy, nodes, sizes.weights())
	if err != nil {
		return nil, err
	}
	return spreadShards(t, strategy, nodes, next, sizes.Held)
}

// spreadShards completes the result of a strategy. That of StrategySplit stays uneven, because it is for disks that are too full for more.
func spreadShards(t *topology.Topology, strategy string, nodes []Node, next Assignment, held Holdings) (Assignment, error) {
	if strategy == StrategySplit {
		return next, nil
	}
	plan := shardPlan{Copysets: copysetsOf(t, nodes, held), current: Of(t), next: next, namespaces: weighShards(t, held), keepsSets: strategy == StrategyCopysets}
	return plan.spread(t)
}

func placeSlots(t *topology.Topology, strategy string, nodes []Node, held Holdings) (Assignment, error) {
	if strategy == StrategyCopysets {
		return copysetsOf(t, nodes, held).Place(Of(t))
	}
	return byRegion(t.Settings.Layout(), len(t.Ring), Of(t), nodes, len(t.Ring[0].Slots), func(r region) (Assignment, error) {
		uses, held := r.uses(Uses(t), held)
		switch {
		case strategy == StrategySplit:
			return Split(r.current, r.nodes, uses)
		case strategy == StrategyWeighted && held != nil:
			return Weighted(r.current, r.nodes, uses, held)
		}
		return Even(r.current, r.nodes, uses)
	})
}

// Substitute returns an assignment in which one node has the slots of another.
func Substitute(current Assignment, old, next uint64) Assignment {
	out := make(Assignment, len(current))
	for v := range current {
		out[v] = slices.Clone(current[v])
		for s, n := range out[v] {
			if n == old {
				out[v][s] = next
			}
		}
	}
	return out
}

// Moves returns the moves that lead from one assignment to another, in an order in which each
// can be made after those before it.
func Moves(current, next Assignment) (out []clusterstate.Move) {
	for v := range next {
		for _, s := range Turns(current[v], next[v]) {
			out = append(out, clusterstate.Move{Vnode: uint32(v), Slot: s, From: current[v][s], To: next[v][s]})
		}
	}
	return out
}
