package view

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// noOrchestrator is what people are told if only nodes answer.
const noOrchestrator = "no orchestrator answers: reads and writes still work, but the cluster cannot be changed. " +
	"Start the orchestrators with their data directories; if a majority of them is lost with its disks, run kvctl recover"

// ControlProblems says why the cluster cannot be changed now, and what to do. It is empty if it can be changed.
func (v *Cluster) ControlProblems() []string {
	out := []string{}
	if v.Controlled {
		for _, o := range v.Orchestrators {
			if o.GetStatus().GetRaftState() == "leader" && o.GetStatus().GetRefusal() != "" {
				out = append(out, o.GetStatus().GetRefusal())
			}
		}
		return out
	}
	if !v.someOrchestrator() {
		return append(out, noOrchestrator)
	}
	out = append(out, NoLeader+" with their data. If a majority of them is lost with its disks, run kvctl recover")
	for _, o := range v.Orchestrators {
		switch {
		case !o.GetReachable():
			out = append(out, fmt.Sprintf("orchestrator %s does not answer", o.GetName()))
		case o.GetStatus().GetRaftState() == "absent":
			out = append(out, fmt.Sprintf("orchestrator %s has an empty data directory: "+
				"it votes again once a majority of the orchestrators is running with their data", o.GetName()))
		}
	}
	return out
}

// someOrchestrator reports whether an orchestrator answers.
func (v *Cluster) someOrchestrator() bool {
	return slices.ContainsFunc(v.Orchestrators, (*adminv1.ObservedOrchestrator).GetReachable)
}

// ElectionTime is how long the orchestrators may take to elect a leader. Until then a lack of one is no problem.
const ElectionTime = 5 * time.Second

// Electing reports whether orchestrators answer, but have no leader.
func (v *Cluster) Electing() bool { return !v.Controlled && v.someOrchestrator() }

// NoLeader is what people are told while the orchestrators cannot decide anything.
const NoLeader = "the orchestrators have no leader: reads and writes still work, " +
	"but the cluster cannot be changed until a majority of orchestrators is running"

func CheckFormed(t *topology.Topology) error {
	if t.Formed() {
		return nil
	}
	return kverror.Errorf(codes.FailedPrecondition, "RING_NOT_FORMED",
		"the ring has not formed yet: %d of %d founding nodes have registered", t.DataNodes(), t.FoundingNodes).
		With("data_nodes", t.DataNodes()).With("founding_nodes", t.FoundingNodes)
}
