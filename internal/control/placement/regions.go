package placement

import (
	"errors"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// region is the part of a ring that lies in one region. Its slots are placed like those of a whole ring.
type region struct {
	name    string
	slots   quorum.Set
	nodes   []Node
	current Assignment
}

// regionsOf divides the first slots of an assignment, up to a width. A ring without regions is one.
func regionsOf(l quorum.Layout, a Assignment, nodes []Node, width int) (out []region) {
	if l.IsZero() || mutant.On("slots-leave-regions") {
		return []region{{slots: quorum.First(width), nodes: nodes, current: a}}
	}
	for name, slots := range l.Regions(width) {
		r := region{name, slots, slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool { return n.Region != name }), make(Assignment, len(a))}
		for v := range a {
			for slot, node := range a[v] {
				if slots.Has(slot) {
					r.current[v] = append(r.current[v], node)
				}
			}
		}
		out = append(out, r)
	}
	return out
}

// uses returns how many of the region's slots each namespace uses, and what they hold. It leaves out those that use none.
func (r region) uses(all []int, held Holdings) (uses []int, own Holdings) {
	for i, n := range all {
		if n = (r.slots & quorum.First(n)).Len(); n > 0 {
			if uses = append(uses, n); held != nil {
				own = append(own, held[i])
			}
		}
	}
	return uses, own
}

// byRegion places the slots of each region, and puts the results together.
func byRegion(l quorum.Layout, vnodes int, current Assignment, nodes []Node, width int, place func(region) (Assignment, error)) (Assignment, error) {
	out := make(Assignment, vnodes)
	for _, r := range regionsOf(l, current, nodes, width) {
		part, err := place(r)
		if few, ok := errors.AsType[*TooFewNodesError](err); ok {
			few.Region = r.name
		}
		if err != nil || r.name == "" {
			return part, err
		}
		for v := range out {
			out[v] = slices.Grow(out[v], width-len(out[v]))[:width]
			for slot := range width {
				if r.slots.Has(slot) {
					out[v][slot] = part[v][(r.slots & quorum.First(slot)).Len()]
				}
			}
		}
	}
	return out, nil
}

// WidenRing is Widen within the regions of a topology, with few replica sets if its settings say so.
func WidenRing(t *topology.Topology, current Assignment, nodes []Node, width int) (Assignment, error) {
	if misplaced := t.Misplaced(t.Settings.Layout()); misplaced > 0 {
		return nil, errors.New(topology.MisplacedText(misplaced))
	}
	wide, err := widenSlots(t, current, nodes, width)
	if err != nil || !t.HasShards() || len(wide[0]) == len(current[0]) {
		return wide, err
	}
	// A sharded namespace may grow into the new slots, so these are chosen as if all did.
	plan := shardPlan{
		Copysets: Copysets{Layout: t.Settings.Layout(), Nodes: nodes}, next: wide, namespaces: weighShards(t, nil),
		first: len(current[0]), keepsSets: t.Settings.Copysets == topology.On,
	}
	for n := plan.first; n < width; n++ {
		plan.Uses = append(plan.Uses, n)
	}
	for _, slots := range current {
		plan.current = append(plan.current, append(slices.Clone(slots), make([]uint64, width-plan.first)...))
	}
	for _, shards := range plan.namespaces {
		for i := range shards {
			shards[i].n = width
		}
	}
	return plan.spread(t)
}

func widenSlots(t *topology.Topology, current Assignment, nodes []Node, width int) (Assignment, error) {
	if t.Settings.Copysets == topology.On {
		return copysetsOf(t, nodes, nil).Widen(current, int(t.Vnodes), width)
	}
	return widenRegions(t.Settings.Layout(), current, int(t.Vnodes), nodes, width)
}

func widenRegions(l quorum.Layout, current Assignment, vnodes int, nodes []Node, width int) (Assignment, error) {
	return byRegion(l, vnodes, current, nodes, width, func(r region) (Assignment, error) { return Widen(r.current, vnodes, r.nodes, r.slots.Len()) })
}

// CrowdedIn is Crowded for the region of a layout in which that is most.
func CrowdedIn(l quorum.Layout, a Assignment, nodes []Node, uses ...int) (vnodes int) {
	for _, r := range regionsOf(l, a, nodes, quorum.MaxN) {
		own, _ := r.uses(uses, nil)
		vnodes = max(vnodes, Crowded(r.current, r.nodes, own...))
	}
	return vnodes
}
