package ring

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// shortages returns the nodes that lack the disk space for a plan. The orchestrators refuse such a plan by the same calculation.
func (u ringUse) shortages(t *topology.Topology, p *placement.Plan) []space.Shortage {
	disks := space.Of(t, func(incarnation uint64) *adminv1.NodeStatus {
		if use := u[incarnation]; use != nil {
			return use.status
		}
		return nil
	})
	return disks.Shortages(p.Demand(disks))
}

func shortageText(s space.Shortage) string { return fmt.Sprintf("not enough disk space: %s", s) }

// fittingPlan returns a plan that adds nodes and fits on the disks, and sets the strategy of the change to that plan's. If no strategy
// has one, it returns the first plan.
func (u ringUse) fittingPlan(t *topology.Topology, c *placement.Change, first *placement.Plan) *placement.Plan {
	if len(c.Remove) > 0 || !c.ChangesNodes() || len(u.shortages(t, first)) == 0 {
		return first
	}
	for _, strategy := range placement.JoinStrategies(c.Strategy)[1:] {
		other := *c
		other.Strategy, other.Weighs = strategy, false
		p, err := other.Plan(t, u.holdings(t))
		if err == nil && len(u.shortages(t, p)) == 0 {
			*c = other
			return p
		}
	}
	return first
}
