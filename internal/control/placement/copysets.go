package placement

import (
	"math"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// Copysets places slots so that there are few distinct sets of replicas (Cidon et al., "Copysets: reducing the frequency of data loss in
// cloud storage", 2013). Each node then works with few others, so its calls share frames and syncs, and few pairs of nodes can take
// a quorum away.
//
// Its methods begin with the result of Even, Weighted or Widen, and then only exchange slots where that keeps to the zones, the regions
// and the shares of each N in use. So they promise what those functions promise, except that more slots may move.
type Copysets struct {
	Layout quorum.Layout
	// Nodes are those that are to have slots.
	Nodes []Node
	// Uses are the numbers of replicas in use. Weights, unless they are nil, are those of Weighted.
	Uses    []int
	Weights Holdings
}

// Place assigns the slots after nodes have come or gone. It moves at most 1.5 times what the nodes gain in sum, which is the least that
// any plan moves, or what Even or Weighted move if that is more.
//
// The slots of nodes that are gone may move once more on top of that. Each such node leaves a set incomplete, and to make one set of two
// incomplete ones takes as many moves as the removal itself.
func (c Copysets) Place(current Assignment) (Assignment, error) {
	return c.place(current, (*consolidation).allowance)
}

// Convert is Place without a limit on moves. It converts a ring that has many sets.
func (c Copysets) Convert(current Assignment) (Assignment, error) {
	return c.place(current, func(*consolidation) int { return math.MaxInt })
}

func (c Copysets) place(current Assignment, limit func(*consolidation) int) (Assignment, error) {
	next, err := byRegion(c.Layout, len(current), current, c.Nodes, len(current[0]), func(r region) (Assignment, error) {
		uses, weights := r.uses(c.Uses, c.Weights)
		return Weighted(r.current, r.nodes, uses, weights)
	})
	if err != nil {
		return nil, err
	}
	s, err := newConsolidation(c, current, next)
	if err != nil {
		return nil, err
	}
	s.consolidate(0, limit(s))
	return s.assignment(), nil
}

// Widen is the function Widen with few sets. It ignores Uses and Weights.
func (c Copysets) Widen(current Assignment, vnodes, width int) (Assignment, error) {
	wide, err := widenRegions(c.Layout, current, vnodes, c.Nodes, width)
	if err != nil {
		return nil, err
	}
	present := 0
	c.Uses, c.Weights = nil, nil
	if len(current) > 0 {
		present = len(current[0])
		for n := present + 1; n < width; n++ {
			c.Uses = append(c.Uses, n)
		}
	}
	padded := make(Assignment, vnodes)
	for v := range padded {
		padded[v] = append(slices.Clone(wide[v][:present]), make([]uint64, len(wide[v])-present)...)
	}
	s, err := newConsolidation(c, padded, wide)
	if err != nil {
		return nil, err
	}
	if !s.complete() {
		return wide, nil // a present slot has a node that is not among Nodes
	}
	if !s.consolidate(present, math.MaxInt) {
		return wide, nil
	}
	if present > 0 {
		return s.assignment(), nil
	}
	// The slots of a new ring hold nothing, so their order is free. Choosing it last leaves the exchanges fewer rules to keep.
	return byRegion(c.Layout, vnodes, s.assignment(), c.Nodes, width, func(r region) (Assignment, error) { return reorder(r.current, r.nodes) })
}
