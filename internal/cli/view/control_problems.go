package view

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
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
	out = append(out, connect.NoLeader+" with their data. If a majority of them is lost with its disks, run kvctl recover")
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

// FetchSettled is Fetch, but waits for the end of an election.
func FetchSettled(ctx context.Context, c *connect.Connection) (*Cluster, error) {
	for deadline := time.Now().Add(min(ElectionTime, c.Timeout)); ; {
		v, err := Fetch(ctx, c)
		if err != nil || !v.Electing() || time.Now().After(deadline) || !terminal.Sleep(ctx, 500*time.Millisecond) {
			return v, err
		}
	}
}
