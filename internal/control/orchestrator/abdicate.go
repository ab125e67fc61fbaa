package orchestrator

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/raftgroup"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/slowness"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// abdicatePause is how long an election may take before the leader asks for another one.
const abdicatePause = 2 * time.Second

// abdicateWhenSlow gives up the lead whenever the disk of this orchestrator is much slower than those of the others, until ctx ends. Raft
// would not replace such a leader, because heartbeats need no disk.
func (o *Orchestrator) abdicateWhenSlow(ctx context.Context) {
	for tick := time.Tick(slowness.Interval); chans.Await(ctx, tick); {
		own := o.raft.Disk().Level
		if own == 0 || !o.raft.IsLeader() || mutant.On("slow-leader-stays") {
			continue
		}
		all := voters(o.members())
		if i := quickSuccessor(own, o.observeAll(ctx, all, statusTimeout)); i >= 0 {
			to := all[i]
			o.cfg.Logger.Warn("giving up the lead, because the disk of this orchestrator is slow", "to", to.Name)
			if err := o.raft.Abdicate(raftgroup.Server{Name: to.Name, Address: to.RaftAddress}); err != nil {
				o.cfg.Logger.Warn("cannot give up the lead", "to", to.Name, "err", err)
			}
		}
		chans.Await(ctx, time.After(abdicatePause))
	}
}

// quickSuccessor returns the index of the orchestrator that should lead instead of one with a slow disk, or -1. The followers with much
// quicker disks must be a majority. Otherwise each change, and the election itself, would still wait for a slow disk.
func quickSuccessor(leader slowness.Level, all []*adminv1.ObservedOrchestrator) int {
	quick := slices.DeleteFunc(slices.Clone(all), func(o *adminv1.ObservedOrchestrator) bool {
		level := slowness.LevelOf(time.Duration(o.GetStatus().GetSlowSyncMs()) * time.Millisecond)
		return o.GetStatus().GetRaftState() != "follower" || !leader.IsOutlier(level)
	})
	if 2*len(quick) <= len(all) {
		return -1
	}
	return slices.Index(all, slices.MaxFunc(quick, func(a, b *adminv1.ObservedOrchestrator) int {
		return cmp.Compare(a.GetStatus().GetAppliedIndex(), b.GetStatus().GetAppliedIndex())
	}))
}

// stalledDisk is the delay of syncs from which an orchestrator applies changes too late to be watched.
const stalledDisk = 4 * time.Second

// isCurrent reports whether this orchestrator learns of changes soon.
func (o *Orchestrator) isCurrent() bool {
	return o.led() && (o.raft.IsLeader() || o.raft.Disk().Delay < stalledDisk)
}
