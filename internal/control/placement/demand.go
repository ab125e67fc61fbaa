package placement

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/space"
)

// JoinStrategies returns a strategy for adding nodes, followed by those to try if its moves do not fit. These move less between the
// present nodes, whose full disks may be the reason for the new ones.
func JoinStrategies(first string) []string {
	return slices.Compact([]string{first, StrategyEven, StrategySplit})
}

// DemandOf returns the disk space that some moves need.
// REQUIRES: their vnodes exist.
func DemandOf(disks *space.Cluster, moves []clusterstate.Move) space.Demand {
	demand := space.Demand{}
	for _, m := range moves {
		demand[m.To] += disks.SlotBytes(m.Vnode, m.From)
	}
	return demand
}

// Demand returns the disk space that a plan needs. A new replica has only one namespace, so it is smaller than a whole slot if the plan
// knows the size of that namespace.
func (p *Plan) Demand(disks *space.Cluster) space.Demand {
	demand := DemandOf(disks, p.Moves)
	addsReplicas := len(p.Moves) > 0 && p.Moves[0].From == 0
	if !addsReplicas || p.Bytes == nil {
		return demand
	}
	for _, n := range p.Nodes {
		if n.Receives > 0 {
			demand[n.ID] = min(demand[n.ID], n.ReceivesBytes)
		}
	}
	return demand
}
