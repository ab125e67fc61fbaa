package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

const (
	operatorInterval = 3 * time.Second
	// planLifetime is for how long the steps of a plan may be sent.
	planLifetime = 15 * time.Second
	// notesInterval is the least time between two changes of the notes, each of which is an entry of the history.
	notesInterval = 15 * time.Second
	maxNotes      = 6
)

// operatorLoop carries out the plans of a provision.Operator on the leader. It runs beside the control loop, which so never waits for the
// platform.
type operatorLoop struct {
	o        *Orchestrator
	operator provision.Operator
	// silentSince has the orchestrators that do not answer this leader.
	silentSince map[string]time.Time
	// failed has the steps of the last plan that have failed. They are repeated without further events.
	failed []string
	noted  time.Time
}

func (o *Orchestrator) operate(ctx context.Context, operator provision.Operator) {
	l := &operatorLoop{o: o, operator: operator, silentSince: map[string]time.Time{}}
	for chans.Await(ctx, time.After(operatorInterval)) {
		if o.leads() && o.informed() && o.refusal() == nil {
			l.publish(ctx, l.reconcile(ctx))
		} else {
			clear(l.silentSince)
		}
	}
}

// reconcile makes a plan and carries it out. It returns notes for people.
func (l *operatorLoop) reconcile(ctx context.Context) []string {
	term := l.o.leading.Load()
	plan, err := l.operator.Plan(ctx, func() provision.Cluster { return l.observe(ctx) })
	if err != nil {
		clear(l.silentSince) // they were not asked
		return []string{"no node is launched, ended or upgraded: " + err.Error()}
	}
	plan.Notes = append(plan.Notes, l.carryOut(ctx, term, plan.Steps)...)
	if len(plan.Settings) > 0 {
		switch u, err := updateSettings(l.o.machine.state.Load(), &adminv1.UpdateSettingsRequest{Values: plan.Settings}); {
		case err != nil:
			plan.Notes = append(plan.Notes, "the chart's settings are not applied: "+kverror.AsError(err).Message)
		case u.after.Settings != u.before.Settings:
			u.cmd.Change.What += ", as the chart says"
			l.record(ctx, u.cmd)
		}
	}
	return plan.Notes
}

// carryOut takes steps while this orchestrator leads in a term, and returns their failures. Each is recorded first, so that no disk is
// deleted without a trace if a reply is lost or the leader dies.
func (l *operatorLoop) carryOut(ctx context.Context, term uint64, steps []provision.Step) (failures []string) {
	ctx, cancel := context.WithTimeout(ctx, planLifetime)
	defer cancel()
	recorded := l.failed
	l.failed = nil
	for _, step := range steps {
		event := &topologyv1.Command{Change: &topologyv1.Change{Subject: "provision", Name: step.Name, What: step.What}}
		if l.o.raft.VerifyLeader(ctx) != nil || l.o.raft.Status().Term != term || !slices.Contains(recorded, step.What) && !l.record(ctx, event) {
			break
		}
		if err := step.Do(ctx); err != nil {
			l.failed, failures = append(l.failed, step.What), append(failures, fmt.Sprintf("%s: %v", step.What, err))
		}
	}
	return failures
}

// publish keeps notes in a condition, a line each.
func (l *operatorLoop) publish(ctx context.Context, notes []string) {
	s := l.o.machine.state.Load()
	for _, p := range slices.Backward(s.Provisions) {
		if p.State == clusterstate.Failed && !mayLaunch(s, l.o.health.view()) {
			notes = append(notes, fmt.Sprintf("the launch of %s was given up; %s", p.Node, describeLaunch(&p)))
			break
		}
	}
	if len(notes) > maxNotes {
		notes = append(notes[:maxNotes-1], fmt.Sprintf("and %d more", len(notes)-maxNotes+1))
	}
	for i, note := range notes {
		notes[i] = fmt.Sprintf("%.600s", strings.Join(strings.Fields(strings.ToValidUTF8(note, "?")), " "))
	}
	cmd := condition(s, clusterstate.ConditionProvision, "provision", strings.Join(notes, "\n"), "the provisioner no longer waits for anything")
	if cmd != nil && (len(notes) == 0 || time.Since(l.noted) >= notesInterval) {
		l.noted, cmd.ExpectEpoch = time.Now(), 0
		cmd.Change.What = strings.ReplaceAll(cmd.Change.What, "\n", "; ")
		l.record(ctx, cmd)
	}
}

func (l *operatorLoop) record(ctx context.Context, cmd *topologyv1.Command) (agreed bool) {
	ctx, cancel := context.WithTimeout(ctx, l.o.proposeTimeout())
	defer cancel()
	err := l.o.behind(ctx)
	if err == nil {
		_, err = l.o.propose(ctx, cmd)
	}
	if err != nil {
		l.o.cfg.Logger.Warn("could not agree", "subject", cmd.GetChange().GetSubject(), "what", cmd.GetChange().GetWhat(), "err", err)
		return false
	}
	l.o.cfg.Logger.Info("agreed", "subject", cmd.GetChange().GetSubject(), "what", cmd.GetChange().GetWhat())
	return true
}
