package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// subjectAccess is the subject of the history's entries on who may do what.
const subjectAccess = "access"

func (s controlService) GetAccess(context.Context, *adminv1.GetAccessRequest) (*adminv1.GetAccessResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	resp := &adminv1.GetAccessResponse{Access: &topologyv1.Access{}, Versions: topology.Convert(state.AccessVersions, clusterstate.AccessVersion.Shown)}
	if a := state.Topology.Access; a != nil {
		resp.Access = a.Shown()
		for _, u := range resp.Access.Users {
			u.Home = state.Topology.HomeID(u.Name) // users from before there were homes have none of their own
		}
	}
	return resp, nil
}

func (s controlService) GetLogins(context.Context, *adminv1.GetLoginsRequest) (*adminv1.GetLoginsResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	return &adminv1.GetLoginsResponse{Users: state.Topology.Access.Logins()}, nil
}

// errNothingChanges means that a request asks for what there is already.
var errNothingChanges = errors.New("nothing changes")

func (s controlService) ChangeAccess(ctx context.Context, r *adminv1.ChangeAccessRequest) (*adminv1.ChangeAccessResponse, error) {
	for _, e := range r.GetEdits() {
		if hash := e.GetPasswordHash(); hash != "" {
			if err := secure.CheckPasswordHash(hash); err != nil {
				return nil, kverror.Errorf(codes.InvalidArgument, "BAD_PASSWORD_HASH", "%s", err.Error())
			}
		}
	}
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	u, err := state.UpdateAccess(r, s.o.cfg.Seams.WallClock())
	if err != nil {
		return nil, err
	}
	t := state.Topology
	var behind []string
	if !r.GetDryRun() && u.Change != nil {
		a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) {
			var err error
			t = state.Topology
			if u, err = state.UpdateAccess(r, s.o.cfg.Seams.WallClock()); err != nil {
				return nil, err
			}
			if u.Change == nil {
				return nil, errNothingChanges
			}
			cmd := command(t, subjectAccess, u.Name, u.What)
			cmd.Access = u.Change
			return cmd, nil
		})
		switch {
		case err == nil:
			t = a.state.Topology
		case err != errNothingChanges:
			return nil, err
		}
	}
	if !r.GetDryRun() {
		// If nothing changes, the request may be one that was made before and got no response. So the nodes may not have
		// applied it yet. And another leader may know better.
		if u.Change == nil && s.o.raft.VerifyLeader(ctx) != nil {
			return nil, noLeader()
		}
		behind = s.o.awaitEpoch(ctx, t)
	}
	return &adminv1.ChangeAccessResponse{Version: u.Next.Version, Epoch: t.Epoch, What: u.What, Warnings: u.Warnings, Behind: behind}, nil
}

// changeFor is change for the request of a person or an application, whom the history names.
func (o *Orchestrator) changeFor(ctx context.Context, decide func(*clusterstate.State) (*topologyv1.Command, error)) (applied, error) {
	by := access.From(ctx)
	return o.changeBeforeGrowth(ctx, func(s *clusterstate.State) (*topologyv1.Command, error) {
		cmd, err := decide(s)
		if c := cmd.GetChange(); c != nil {
			if c.By = by.User; by.Process {
				c.By = by.String()
			}
		}
		return cmd, err
	})
}

// How long the leader waits for nodes when the setting access, or who may do what, changes.
const (
	// reachTimeout is for a node to answer, and applyTimeout for one that answers to apply the change.
	reachTimeout = time.Second
	applyTimeout = 3 * time.Second
	// firstPoll and lastPoll are the least and the greatest time between two probes of a node.
	firstPoll = 5 * time.Millisecond
	lastPoll  = 100 * time.Millisecond
)

// awaitEpoch waits until all nodes that can be reached have applied a topology: from then on they act on
// it, also after a crash. It returns the names of the others.
func (o *Orchestrator) awaitEpoch(ctx context.Context, t *topology.Topology) (behind []string) {
	if mutant.On("change-not-awaited") {
		return nil
	}
	applied := func(s *adminv1.NodeStatus) bool { return s.GetEpoch() >= t.Epoch }
	answers := o.health.poll(ctx, t, reachTimeout, applied)
	for _, n := range running(t) {
		if !applied(answers[n.Incarnation]) {
			behind = append(behind, n.Name)
		}
	}
	return behind
}

// running returns the nodes that may be running: they were not given up as lost, and no newer data
// directory of the same name is at the same address.
func running(t *topology.Topology) []*topology.Node {
	return t.NodesWhere(func(n *topology.Node) bool {
		newest := t.Resolve(n.Name)
		return n.LostEpoch == 0 && (newest == n || newest.Address != n.Address)
	})
}

// poll has the nodes probed until each has answered as wanted, cannot be reached, or takes too long. patience is
// how long a node may take to answer at all. poll returns the last answers since the call, by incarnation.
func (h *probes) poll(ctx context.Context, t *topology.Topology, patience time.Duration, wanted func(*adminv1.NodeStatus) bool) map[uint64]*adminv1.NodeStatus {
	began := time.Now()
	answers := map[uint64]*adminv1.NodeStatus{}
	left := running(t)
	for pause := firstPoll; ; pause = min(2*pause, lastPoll) {
		waited := time.Since(began)
		left = slices.DeleteFunc(left, func(n *topology.Node) bool {
			obs := h.of(n.Incarnation)
			if obs.at.After(began) {
				answers[n.Incarnation] = obs.status
				return wanted(obs.status) || waited >= applyTimeout
			}
			return waited >= patience || obs.failedSince(began)
		})
		if len(left) == 0 {
			return answers
		}
		for _, n := range left {
			h.probeOneNow(n.Incarnation)
		}
		select {
		case <-ctx.Done():
			return answers
		case <-time.After(pause):
		}
	}
}

// failedSince reports whether an unhealthy node has failed another check that began after some time.
func (obs *observation) failedSince(began time.Time) bool {
	n := len(obs.checks)
	return obs.verdict.state == topologyv1.NodeHealth_STATE_UNHEALTHY && n > 0 && obs.checks[n-1].began.After(began) && !obs.checks[n-1].passed
}

// census has the status of each process of a cluster, or nil if it does not answer.
type census struct {
	nodes         map[string]*adminv1.NodeStatus
	orchestrators map[string]*adminv1.OrchestratorStatus
}

// takeCensus asks all processes, and waits up to patience for each.
func (o *Orchestrator) takeCensus(ctx context.Context, t *topology.Topology, patience time.Duration) census {
	c := census{nodes: map[string]*adminv1.NodeStatus{}}
	var asking sync.WaitGroup
	asking.Go(func() { c.orchestrators = o.askOrchestrators(ctx, patience) })
	answers := o.health.poll(ctx, t, patience, func(s *adminv1.NodeStatus) bool { return true })
	for _, n := range running(t) {
		c.nodes[n.Name] = answers[n.Incarnation]
	}
	asking.Wait()
	return c
}

// askOrchestrators returns the status of each orchestrator by name, nil if it does not answer.
func (o *Orchestrator) askOrchestrators(ctx context.Context, patience time.Duration) map[string]*adminv1.OrchestratorStatus {
	out := map[string]*adminv1.OrchestratorStatus{}
	for _, observed := range o.observeAll(ctx, o.members(), patience) {
		out[observed.GetName()] = observed.GetStatus()
	}
	return out
}

// patienceOf returns how long the leader waits for a process without whose answer it has to refuse a request. That is half of
// the caller's remaining time, because the change itself needs time, too.
func patienceOf(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return time.Until(deadline) / 2
	}
	return applyTimeout
}

// lockedOut says for each process that the others would refuse if rights were checked, or that is not
// known to be all right, what to do about it. cluster is the one that the certificate of the leader names.
func (c census) lockedOut(cluster string) (out []string) {
	check := func(kind, name string, answers bool, s *adminv1.AccessStatus, remove string) {
		switch {
		case !answers:
			out = append(out, fmt.Sprintf("%s %s does not answer: start it%s", kind, name, remove))
		case s.GetNotAProcess() != "":
			out = append(out, fmt.Sprintf("%s %s would be taken for a user: %s", kind, name, s.GetNotAProcess()))
		case s.GetCluster() != cluster:
			out = append(out, fmt.Sprintf("%s %s would be taken for a user: its certificate names cluster %q, and that of the orchestrators' leader %q", kind, name, s.GetCluster(), cluster))
		}
	}
	for name, s := range c.nodes {
		check("node", name, s != nil, s.GetAccess(), ", or remove it with kvctl node decommission")
	}
	for name, s := range c.orchestrators {
		check("orchestrator", name, s != nil, s.GetAccess(), "")
	}
	slices.Sort(out)
	return out
}

// checkMode returns an error if the setting access must not change to a mode because some processes are
// not ready for it.
func (o *Orchestrator) checkMode(ctx context.Context, t *topology.Topology, next topology.AccessMode) error {
	if next == t.Settings.Access || next != topology.AccessOn {
		return nil
	}
	c := o.takeCensus(ctx, t, patienceOf(ctx))
	if out := c.lockedOut(o.transport.AccessStatus().GetCluster()); len(out) > 0 {
		return kverror.Errorf(codes.FailedPrecondition, "PROCESSES_LOCKED_OUT", "access cannot be on yet, because the cluster would lock out some of its own processes: %s", strings.Join(out, "; "))
	}
	return nil
}

// keepsOut returns an error if the one who turns checks on could not operate the cluster any longer.
func keepsOut(t *topology.Topology, next topology.AccessMode, who access.Who) error {
	if next != topology.AccessOn || t.Settings.Access == topology.AccessOn || who.Process || t.Access.RightsOf(who.User).In(0)&topology.Operate != 0 {
		return nil
	}
	if who.User == "" {
		return kverror.Errorf(codes.FailedPrecondition, "LOCKED_OUT",
			"access cannot be on yet, because you would lock yourself out: your connection does not say who you are; use a certificate, a token or a password of a user who may operate the cluster")
	}
	return kverror.Errorf(codes.FailedPrecondition, "LOCKED_OUT",
		"access cannot be on yet, because you would lock yourself out: user %[1]s may not operate the cluster; allow it with kvctl user add %[2]s and kvctl user grant %[2]s operate", who.User, parse.ShellWord(who.User)).With("user", who.User)
}

// modeWarnings returns what people should know when the setting access has changed.
func modeWarnings(t *topology.Topology, behind []string) (out []string) {
	if len(behind) > 0 {
		out = append(out, fmt.Sprintf("%s could not be reached, and will act on the setting access when the orchestrators reach it again", strings.Join(behind, ", ")))
	}
	if t.Settings.Access == topology.AccessOn && !t.Access.HasOperator() {
		out = append(out, "no user may operate the cluster: that takes the certificate of a node or an orchestrator until you grant it to a user")
	}
	return out
}
