package orchestrator

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Provisioner launches and ends nodes. Package provision describes the rules for its methods.
type Provisioner interface {
	Launch(ctx context.Context, n provision.Node) error
	End(ctx context.Context, n provision.Node) error
	List(ctx context.Context) ([]provision.Instance, error)
}

// launchFor returns the command that requests a node to replace a dead one. wait is true if one is
// already on its way, even for another reason, or has registered and is not known to be healthy
// yet. If launches have failed recently, or the launched node's disk is too small, it returns neither.
func launchFor(s *clusterstate.State, d *topology.Node, v view) (_ *topologyv1.Command, wait bool) {
	failed := false
	for _, p := range s.Provisions {
		if p.Kind == clusterstate.Launch && p.Replaces == 0 && !p.State.Ended() {
			return nil, true
		}
		if p.Kind != clusterstate.Launch || p.Replaces != d.Incarnation {
			continue
		}
		// A launched node that has slots serves elsewhere: the dead node had returned for a while.
		came := s.Topology.Node(p.Incarnation) != nil && !s.Topology.HasDataOn(p.Incarnation) && !v.dead(s.Topology, p.Incarnation)
		if came && !holdsAllOf(s, s.Topology.Node(p.Incarnation), d, v.disks(s.Topology), v) {
			return nil, false // the next one would be as small
		}
		if !p.State.Ended() || came {
			return nil, true
		}
		failed = failed || p.State == clusterstate.Failed
	}
	if failed && !mayLaunch(s, v) {
		return nil, false
	}
	why := fmt.Sprintf("in the place of %s, which is dead", d.Name)
	if v.slowFor(d.Incarnation) > 0 {
		why = fmt.Sprintf("in the place of %s, which is slow", d.Name)
	}
	return askLaunch(s, clusterstate.Provision{Zone: d.Zone, Replaces: d.Incarnation, Why: why}, "recovery"), false
}

// askLaunch returns the command that requests the launch of a node.
func askLaunch(s *clusterstate.State, p clusterstate.Provision, subject string) *topologyv1.Command {
	p.Kind = clusterstate.Launch
	return command(s.Topology, subject, "", fmt.Sprintf("a node is to be launched in zone %s: %s", p.Zone, p.Why), askProvision(p))
}

func askProvision(p clusterstate.Provision) *topologyv1.Mutation {
	return &topologyv1.Mutation{Kind: &topologyv1.Mutation_AskProvision{AskProvision: &topologyv1.AskProvision{Provision: p.Proto()}}}
}

// The pause after a failed launch. It doubles with each further failure in a row.
const (
	firstBackoff = time.Minute
	lastBackoff  = 30 * time.Minute
)

// mayLaunch reports whether the last failed launches are long enough ago for another one.
func mayLaunch(s *clusterstate.State, v view) bool {
	wait, last := time.Duration(0), int64(0)
	for _, p := range s.Provisions {
		switch {
		case p.Kind != clusterstate.Launch:
		case p.State == clusterstate.Failed:
			wait, last = min(max(2*wait, firstBackoff), lastBackoff), p.ChangedMillis
		case p.State == clusterstate.Provided:
			wait = 0
		}
	}
	return v.nowMillis-last >= wait.Milliseconds()
}

// noteProvisions returns the command that records a launched node which has registered, or has not
// registered in time. The latter is ended.
func noteProvisions(s *clusterstate.State, v view) *topologyv1.Command {
	for i := range s.Provisions {
		p := &s.Provisions[i]
		if p.Kind != clusterstate.Launch || p.State.Ended() {
			continue
		}
		if n := s.Topology.Resolve(p.Node); n != nil {
			return steered(s, p, clusterstate.Provided, n.Incarnation, fmt.Sprintf("%s has registered, %s after it was requested", p.Node, v.age(p)))
		}
		if v.provisions && v.nowMillis-p.AtMillis > v.launchTimeout.Milliseconds() {
			cmd := steered(s, p, clusterstate.Failed, 0, fmt.Sprintf("%s did not register within %s, and is ended in case it was launched; %s", p.Node, v.launchTimeout, describeLaunch(p)))
			cmd.Mutations = append(cmd.Mutations, askProvision(clusterstate.Provision{Kind: clusterstate.End, Node: p.Node, Zone: p.Zone, Why: "it did not register"}))
			return cmd
		}
	}
	return nil
}

// age is how long ago a provision was requested.
func (v view) age(p *clusterstate.Provision) time.Duration {
	return (time.Duration(v.nowMillis-p.AtMillis) * time.Millisecond).Round(100 * time.Millisecond)
}

// describeLaunch describes the provisioner's answer to a launch.
func describeLaunch(p *clusterstate.Provision) string {
	switch {
	case p.Problem != "":
		return "the provisioner said: " + p.Problem
	case p.State == clusterstate.Launched:
		return "the provisioner launched it: see its log"
	}
	return "the provisioner has not answered"
}

// steered returns the command that records the progress of a provision.
func steered(s *clusterstate.State, p *clusterstate.Provision, state clusterstate.ProvisionState, incarnation uint64, what string) *topologyv1.Command {
	return command(s.Topology, "provision", p.Node, what,
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerProvision{SteerProvision: &topologyv1.SteerProvision{
			Id: p.ID, State: topologyv1.Provision_State(state), Incarnation: incarnation, Failures: uint32(p.Failures), Problem: p.Problem,
		}}})
}

// endRemoved returns the mutations that request the end of nodes which one of the leader's own
// operations has removed.
func endRemoved(s *clusterstate.State, op *clusterstate.Operation, removed []uint64) (ms []*topologyv1.Mutation) {
	if op.Kind != kindRecover && op.Kind != kindShrink {
		return nil
	}
	for _, inc := range removed {
		n := s.Topology.Node(inc)
		ms = append(ms, askProvision(clusterstate.Provision{Kind: clusterstate.End, Node: n.Name, Zone: n.Zone, Incarnation: inc, Why: op.Title}))
	}
	return ms
}

// stopTimeout is how long a drained node may take to stop before it is removed.
const stopTimeout = time.Minute

// endDrained ends the nodes of a scale-down before they are removed, if the platform balances requests over them. A removed node refuses
// requests at once, while one that is stopped leaves the balancer first.
func endDrained(s *clusterstate.State, op *clusterstate.Operation, drained []uint64, v view) (_ *topologyv1.Command, wait bool) {
	if !v.operated || op.Kind != kindShrink {
		return nil, false
	}
	for _, inc := range drained {
		end, name := endOf(s, inc), s.Topology.NodeName(inc)
		if end == nil {
			return command(s.Topology, "provision", name, name+" is drained, and is to be ended", endRemoved(s, op, []uint64{inc})...), true
		}
		wait = wait || !end.State.Ended() && v.age(end) < stopTimeout
	}
	return nil, wait
}

// endOf returns the request to end a node, or nil.
func endOf(s *clusterstate.State, incarnation uint64) *clusterstate.Provision {
	for i, p := range s.Provisions {
		if p.Kind == clusterstate.End && p.Incarnation == incarnation {
			return &s.Provisions[i]
		}
	}
	return nil
}

// kindShrink is the kind of operations by which the leader removes nodes that are no longer needed.
const kindShrink = "shrink"

// Limits of the calls to a provisioner.
const (
	maxProvisionCalls  = 4
	firstProvisionWait = time.Second
	lastProvisionWait  = time.Minute
	// strayInterval is how often the leader looks for nodes that run although their launch was
	// given up.
	strayInterval = time.Minute
)

// provisioning calls the provisioner for the agreed provisions, on the leader. It repeats a failed
// call with a growing pause. If the leader changes during a call, the next leader makes the call
// again.
type provisioning struct {
	o  *Orchestrator
	mu struct {
		sync.Mutex
		calls map[uint64]provisionCall // under way, by provision
		again map[uint64]time.Time     // when a failed call may be repeated
	}
}

// provisionCall is a call under way, and the name of the node that it launches, if any.
type provisionCall struct {
	cancel   context.CancelFunc
	launches string
}

func newProvisioning(o *Orchestrator) *provisioning {
	p := &provisioning{o: o}
	p.mu.calls = map[uint64]provisionCall{}
	p.mu.again = map[uint64]time.Time{}
	return p
}

// run makes the calls until ctx ends.
func (p *provisioning) run(ctx context.Context) {
	var calls sync.WaitGroup
	defer calls.Wait()
	calls.Go(func() { p.watchStrays(ctx) })
	tick := time.NewTicker(leadInterval)
	defer tick.Stop()
	for {
		changed := p.o.machine.changed()
		if p.o.leads() && p.o.informed() || mutant.On("followers-provision") {
			for _, due := range p.due() {
				p.start(ctx, &calls, due)
			}
		} else {
			p.cancel()
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-tick.C:
		}
	}
}

// informed reports whether no node has a newer topology than this leader. A leader with an old
// state must not end nodes that others have launched.
func (o *Orchestrator) informed() bool {
	t := o.machine.topology()
	return t != nil && t.Epoch >= o.seen.Load() && (!t.Formed() || o.health.view().knows(t))
}

// due returns the provisions for which the provisioner has to be called now. A node is not ended
// while a call is launching it, because the launch could take effect last.
func (p *provisioning) due() (due []clusterstate.Provision) {
	s := p.o.machine.state.Load()
	if s == nil {
		return nil // no ring was founded yet
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	launching := map[string]bool{}
	for _, c := range p.mu.calls {
		launching[c.launches] = true
	}
	maps.DeleteFunc(p.mu.again, func(id uint64, _ time.Time) bool {
		now := s.Provision(id)
		return now == nil || now.State != clusterstate.Wanted
	})
	for _, now := range s.Provisions {
		_, called := p.mu.calls[now.ID]
		if now.State == clusterstate.Wanted && !called && !time.Now().Before(p.mu.again[now.ID]) &&
			!(now.Kind == clusterstate.End && launching[now.Node]) && len(p.mu.calls)+len(due) < maxProvisionCalls {
			due = append(due, now)
		}
	}
	return due
}

// cancel ends the calls in progress, because another orchestrator leads.
func (p *provisioning) cancel() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.mu.calls {
		c.cancel()
	}
	clear(p.mu.again)
}

func (p *provisioning) start(ctx context.Context, calls *sync.WaitGroup, was clusterstate.Provision) {
	ctx, cancel := context.WithCancel(ctx)
	under := provisionCall{cancel: cancel}
	if was.Kind == clusterstate.Launch {
		under.launches = was.Node
	}
	p.mu.Lock()
	p.mu.calls[was.ID] = under
	p.mu.Unlock()
	calls.Go(func() {
		defer cancel()
		p.call(ctx, was)
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.mu.calls, was.ID)
	})
}

// watchStrays looks for strays until ctx ends.
func (p *provisioning) watchStrays(ctx context.Context) {
	var seen []uint64
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(strayInterval):
		}
		if p.o.leads() {
			seen = p.endStrays(ctx, seen)
		} else {
			seen = nil
		}
	}
}

// endStrays ends nodes again whose launch was given up but took effect later. To be certain, it
// waits until it has seen a node twice in a row. It returns the strays that it sees now.
func (p *provisioning) endStrays(ctx context.Context, before []uint64) (now []uint64) {
	ctx, cancel := context.WithTimeout(ctx, p.o.cfg.Provision.Timeout)
	defer cancel()
	all, err := p.o.cfg.Provisioner.List(ctx)
	if err != nil {
		if ctx.Err() == nil {
			p.o.cfg.Logger.Warn("the provisioner cannot list nodes", "err", err)
		}
		return nil
	}
	for _, stray := range strays(p.o.machine.state.Load(), all) {
		now = append(now, stray.ID)
		if slices.Contains(before, stray.ID) && p.o.leads() {
			err := p.o.cfg.Provisioner.End(ctx, provision.Node{Name: stray.Node, Zone: stray.Zone, ClusterID: p.o.clusterID()})
			p.o.cfg.Logger.Warn("ending a node whose launch was given up but took effect later", "node", stray.Node, "err", err)
		}
	}
	return now
}

// strays returns the launches that were given up and ended although their nodes run.
func strays(s *clusterstate.State, all []provision.Instance) (launches []clusterstate.Provision) {
	if s == nil {
		return nil
	}
	ended := func(name string) bool {
		return slices.ContainsFunc(s.Provisions, func(p clusterstate.Provision) bool {
			return p.Kind == clusterstate.End && p.State == clusterstate.Provided && p.Node == name
		})
	}
	for _, p := range s.Provisions {
		if p.Kind == clusterstate.Launch && p.State == clusterstate.Failed && ended(p.Node) && s.Topology.Resolve(p.Node) == nil &&
			slices.ContainsFunc(all, func(i provision.Instance) bool { return i.Name == p.Node }) {
			launches = append(launches, p)
		}
	}
	return launches
}

// call makes one call and records the result.
func (p *provisioning) call(ctx context.Context, was clusterstate.Provision) {
	node := provision.Node{Name: was.Node, Zone: was.Zone, Incarnation: was.Incarnation, ClusterID: p.o.clusterID()}
	call, done := p.o.cfg.Provisioner.Launch, clusterstate.Launched
	if was.Kind == clusterstate.End {
		call, done = p.o.cfg.Provisioner.End, clusterstate.Provided
		// A StatefulSet has one disk. If the node has returned with a new one, the old one is gone.
		if n := p.o.machine.topology().Resolve(was.Node); n != nil && n.Incarnation != was.Incarnation && p.o.health.view().operated {
			call = func(context.Context, provision.Node) error { return nil }
		}
	}
	bounded, cancel := context.WithTimeout(ctx, p.o.cfg.Provision.Timeout)
	defer cancel()
	err := call(bounded, node)
	if ctx.Err() != nil {
		return // the next leader calls again
	}
	if err == nil {
		p.note(ctx, was.ID, func(now *clusterstate.Provision) (clusterstate.ProvisionState, string) {
			now.Problem = ""
			if now.Kind == clusterstate.End {
				return done, fmt.Sprintf("%s has ended", now.Node)
			}
			return done, fmt.Sprintf("%s is launched", now.Node)
		})
		return
	}
	wait := min(firstProvisionWait<<min(was.Failures, 10), lastProvisionWait)
	p.mu.Lock()
	p.mu.again[was.ID] = time.Now().Add(wait)
	p.mu.Unlock()
	p.note(ctx, was.ID, func(now *clusterstate.Provision) (clusterstate.ProvisionState, string) {
		now.Failures++
		now.Problem = err.Error()
		return clusterstate.Wanted, fmt.Sprintf("the provisioner failed to %s %s, and is asked again in %s: %v", now.Kind, now.Node, wait, err)
	})
}

// note proposes the result of a call, unless the provision has ended meanwhile.
func (p *provisioning) note(ctx context.Context, id uint64, outcome func(*clusterstate.Provision) (clusterstate.ProvisionState, string)) {
	ctx, cancel := context.WithTimeout(ctx, p.o.proposeTimeout())
	defer cancel()
	_, err := p.o.change(ctx, func(s *clusterstate.State) (*topologyv1.Command, error) {
		now := s.Provision(id)
		if now == nil || now.State.Ended() {
			return nil, errEnded
		}
		copied := *now
		state, what := outcome(&copied)
		return steered(s, &copied, state, now.Incarnation, what), nil
	})
	if err != nil && !errors.Is(err, errEnded) && ctx.Err() == nil {
		p.o.cfg.Logger.Warn("could not record the result of a call to the provisioner", "provision", id, "err", err)
	}
}

var errEnded = errors.New("the provision has ended")
