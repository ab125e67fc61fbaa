package orchestrator

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// leads reports whether this orchestrator leads, and has applied everything that was agreed on
// before.
func (o *Orchestrator) leads() bool {
	term := o.leading.Load()
	// Terms only grow. The term is read last, so it was the same when IsLeader was called.
	return term != 0 && o.raft.IsLeader() && o.raft.Status().Term == term
}

// led reports whether the orchestrators have a leader, as far as this one knows.
func (o *Orchestrator) led() bool {
	_, ok := o.raft.Leader()
	return ok
}

// leaderAddress returns the address of the leader, if it is another orchestrator.
func (o *Orchestrator) leaderAddress() (string, bool) {
	name, ok := o.raft.Leader()
	for _, p := range o.members() {
		if ok && p.Name == name && name != o.cfg.Name && p.Address != "" {
			return p.Address, true
		}
	}
	return "", false
}

// leadInterval is how often the leader runs a step even if nothing has changed.
const leadInterval = 200 * time.Millisecond

// earlyProbeInterval is how often the leader has the nodes probed while it waits for their status. With
// more nodes it is longer.
func earlyProbeInterval(nodes int) time.Duration {
	return max(200*time.Millisecond, time.Duration(nodes)*2*time.Millisecond)
}

// lead runs the control loop while this orchestrator leads: observe, decide, propose.
func (o *Orchestrator) lead(run context.Context) {
	tick := time.NewTicker(leadInterval)
	defer tick.Stop()
	for {
		changed := o.machine.changed()
		switch {
		case !o.raft.IsLeader():
		case !o.leads():
			o.takeOver(run)
		default:
			o.step(run)
		}
		select {
		case <-run.Done():
			return
		case <-o.raft.LeaderChanges():
		case <-changed:
		case <-tick.C:
		}
	}
}

// syncsPerProposal is how many syncs a proposal may wait for: a probe and the two of a commit, at the leader and then at a follower.
const syncsPerProposal = 6

// proposeTimeout bounds one proposal of the control loop.
func (o *Orchestrator) proposeTimeout() time.Duration {
	return 5*time.Second + syncsPerProposal*o.raft.Disk().Level.Limit()
}

// takeOver waits until this orchestrator has applied everything that was committed before it led.
func (o *Orchestrator) takeOver(run context.Context) {
	ctx, cancel := context.WithTimeout(run, o.proposeTimeout())
	defer cancel()
	term := o.raft.Status().Term
	if err := o.raft.Barrier(ctx); err != nil {
		return // the next tick tries again if this orchestrator still leads
	}
	o.leading.Store(term)
	o.cfg.Logger.Info("leading", "term", term)
	o.step(run)
}

// noteEpoch records the epoch that a node has reported.
func (o *Orchestrator) noteEpoch(epoch uint64) {
	for {
		seen := o.seen.Load()
		if epoch <= seen {
			return
		}
		o.seenAt.Store(int64(time.Since(o.started)))
		if o.seen.CompareAndSwap(seen, epoch) {
			return
		}
	}
}

// behind returns an error if the nodes belong to a cluster that this leader does not know, or if a
// node has a later epoch than this leader. Then the leader's state is an older copy, and a change
// could use epochs, incarnations and namespace identifiers a second time.
func (o *Orchestrator) behind(ctx context.Context) error {
	if err := o.orphaned(); err != nil {
		e := kverror.AsError(err)
		e.Code = codes.FailedPrecondition // nothing was changed, and trying again does not help
		return e
	}
	if !o.late() {
		return nil
	}
	if err := o.raft.Barrier(ctx); err != nil { // this leader may only be slow to apply commands
		return consensusError(err)
	}
	if !o.late() {
		return nil
	}
	if err := o.superseded(0); err != nil {
		return err
	}
	return o.regression()
}

// superseded returns an error if a node is in a later generation. Then the cluster was recovered
// with other orchestrators, and no node applies what these agree on.
func (o *Orchestrator) superseded(known uint64) error {
	t := o.machine.topology()
	known = topology.Generation(max(known, o.seen.Load()))
	if t == nil || known <= topology.Generation(t.Epoch) {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNoLeader,
		"the cluster was recovered with new orchestrators and is in generation %[2]d, and this orchestrator is of generation %[1]d: stop it; if it is also one of the new ones, start it with an empty data directory and the recovery file",
		topology.Generation(t.Epoch), known)
}

// unbegun returns an error while the orchestrators are those of a recovery, and none was started
// with the recovery file.
func (o *Orchestrator) unbegun() error {
	if group := o.raft.Group(); o.machine.topology() == nil && group != "" && o.cfg.Recovery == nil {
		return fmt.Errorf("recovery %s has not begun yet: start the orchestrators with its recovery file (--recover)", group)
	}
	return nil
}

// step decides what to do next, if anything, and proposes it.
func (o *Orchestrator) step(run context.Context) {
	if err := o.unbegun(); err != nil {
		if !o.saidBehind {
			o.saidBehind = true
			o.cfg.Logger.Error("refusing all changes", "err", err)
		}
		return
	}
	if err := o.checkFounders(run); err != nil {
		if last := o.unfounded.Swap(new(err.Error())); last == nil || *last != err.Error() {
			o.cfg.Logger.Error("waiting for other certificates", "err", err)
		}
		return
	}
	if err := o.behind(run); err != nil {
		if (kverror.AsError(err).Code == codes.DataLoss || o.superseded(0) != nil || o.orphaned() != nil) && !o.saidBehind {
			o.saidBehind = true
			o.cfg.Logger.Error("refusing all changes", "err", err)
		}
		return
	}
	if s := o.machine.state.Load(); (changing(s) || settling(s, o.health.view()) || copiesChange(s)) && time.Since(o.lastEarlyProbe) >= earlyProbeInterval(len(s.Topology.Nodes)) {
		o.lastEarlyProbe = time.Now()
		o.health.probeAllNow()
	}
	state, view := o.machine.state.Load(), o.health.view()
	view.orchestrators = listed(o.members())
	view.held = func() placement.Holdings { return o.measuring.held(run, state.Topology) }
	if state != nil {
		o.copies.observe(o.leading.Load(), state.Topology)
		view.copies = &o.copies
	}
	cmd, err := decide(state, &o.cfg, view, rand.Text())
	if err != nil {
		o.cfg.Logger.Error("cannot decide", "err", err)
		return
	}
	if cmd == nil && state != nil {
		cmd = o.scaling.next(state, view)
	}
	if cmd == nil && state != nil {
		cmd = o.lossForecast.next(state, view, o.workers.Go)
	}
	if cmd == nil {
		return
	}
	ctx, cancel := context.WithTimeout(run, o.proposeTimeout())
	defer cancel()
	var refused *topology.Refusal
	switch _, err := o.propose(ctx, cmd); {
	case err == nil:
		o.cfg.Logger.Info("agreed", "subject", cmd.GetChange().GetSubject(), "what", cmd.GetChange().GetWhat())
	case errors.As(err, &refused) && refused.Kind == topology.Conflict:
		// Something else has changed meanwhile. The next step takes that into account.
	default:
		o.cfg.Logger.Warn("could not agree", "subject", cmd.GetChange().GetSubject(), "what", cmd.GetChange().GetWhat(), "err", err)
		if refused == nil {
			o.leading.Store(0) // the command may still be applied: takeOver waits for that before the next decision
		}
	}
}
