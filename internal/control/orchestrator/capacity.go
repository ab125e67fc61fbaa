package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// scaling is what the leader remembers about capacity between two decisions. Another leader knows
// only the agreed times of the last scalings, and so may wait longer than this one.
type scaling struct {
	mu struct {
		sync.Mutex
		rules    capacity.Rules
		state    capacity.State
		seen     capacity.Observation
		decision capacity.Decision
	}
}

// scalingInterval is how often the leader decides on capacity. It follows from the cooldowns.
func scalingInterval(r capacity.Rules) time.Duration {
	return min(5*time.Second, max(time.Second, min(r.ScaleUpCooldown, r.ScaleDownCooldown)/10))
}

// next returns the command that brings the number of nodes closer to what the rules and the load
// need, or nil.
func (c *scaling) next(s *clusterstate.State, v view) *topologyv1.Command {
	c.mu.Lock()
	defer c.mu.Unlock()
	group := s.Topology.Settings.AutoScalingGroup
	if rules := capacity.Rules(group); rules != c.mu.rules { // earlier measurements do not count
		c.mu.rules, c.mu.state, c.mu.seen, c.mu.decision = rules, capacity.State{}, capacity.Observation{}, capacity.Decision{}
	}
	if !group.On() || !s.Topology.Formed() || !v.knows(s.Topology) {
		return condition(s, clusterstate.ConditionCapacity, "capacity", "", "no change is recommended any longer")
	}
	if v.nowMillis-c.mu.seen.AtMillis < scalingInterval(c.mu.rules).Milliseconds() {
		return nil
	}
	v.grace = grace(s, v)
	c.mu.seen = observeLoad(s, v)
	c.mu.state.LastUpMillis, c.mu.state.LastDownMillis = s.ScaledUpMillis, s.ScaledDownMillis
	c.mu.state, c.mu.decision = capacity.Decide(c.mu.rules, c.mu.state, c.mu.seen)
	return c.decisionCommand(s, v)
}

// decisionCommand returns the command that executes the last decision.
func (c *scaling) decisionCommand(s *clusterstate.State, v view) *topologyv1.Command {
	d := &c.mu.decision
	advice := ""
	switch {
	case d.Action == capacity.None:
	case !v.provisions:
		advice = fmt.Sprintf("%s to %d nodes is recommended, see kvctl capacity explain", d.Action, d.Desired)
	case d.Action == capacity.Up && !mayLaunch(s, v):
		d.Waits = append(d.Waits, "the last launch failed, and the next one is not due yet: see kvctl events --subject provision")
	case d.Action == capacity.Up:
		return launchAll(s, d)
	case d.Action == capacity.Down:
		if cmd := shrink(s, d, v); cmd != nil {
			return cmd
		}
	}
	return condition(s, clusterstate.ConditionCapacity, "capacity", advice, "no change is recommended any longer")
}

// observeLoad returns the nodes, and the changes in progress, in the form that capacity.Decide
// needs.
func observeLoad(s *clusterstate.State, v view) capacity.Observation {
	t := s.Topology
	o := capacity.Observation{
		AtMillis: v.nowMillis, Frozen: frozen(t, v) != "", Moving: changing(s), Whole: degraded(t, v) == "", LargestN: t.Width(),
	}
	op := s.Active()
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if n.Role != topology.Data || t.Resolve(n.Name) != n && !t.HasDataOn(n.Incarnation) {
			continue
		}
		st := v.status(n.Incarnation)
		o.Nodes = append(o.Nodes, capacity.Node{
			Incarnation: n.Incarnation, Zone: n.Zone, Member: t.HasDataOn(n.Incarnation) || s.HeldBack(n.Incarnation), Fixed: v.fixed(n.Name),
			Leaving: !o.Frozen && v.dead(t, n.Incarnation) || op != nil && slices.Contains(op.Remove, n.Incarnation),
			Known:   v.healthy(n.Incarnation) && v.fresh(n.Incarnation),
			CPU:     st.GetCpuUtilization(), DiskUsed: st.GetDiskUsedBytes(), DiskTotal: st.GetDiskUsedBytes() + st.GetDiskAvailableBytes(),
			Operations: st.GetGet().GetPerSecond() + st.GetPut().GetPerSecond() + st.GetScan().GetPerSecond(),
		})
	}
	for _, p := range s.Provisions {
		if p.Kind == clusterstate.Launch && !p.State.Ended() {
			o.Launching = append(o.Launching, p.Zone)
		}
	}
	return o
}

// launchAll returns the command that requests the nodes of a decision.
func launchAll(s *clusterstate.State, d *capacity.Decision) *topologyv1.Command {
	ms := []*topologyv1.Mutation{noteScaling(true)}
	for _, zone := range d.Zones {
		ms = append(ms, askProvision(clusterstate.Provision{Kind: clusterstate.Launch, Zone: zone, Why: d.Why}))
	}
	cmd := command(s.Topology, "capacity", "", fmt.Sprintf("%s: %d to be launched, for %d nodes", d.Why, len(d.Zones), d.Desired), ms...)
	cmd.Change.Facts = &topologyv1.ChangeFacts{DesiredNodes: uint32(d.Desired)}
	return cmd
}

func noteScaling(up bool) *topologyv1.Mutation {
	return &topologyv1.Mutation{Kind: &topologyv1.Mutation_NoteScaling{NoteScaling: &topologyv1.NoteScaling{Up: up}}}
}

// shrink returns the command that begins to drain the nodes that leave by a decision, or nil if the
// others cannot take their slots.
func shrink(s *clusterstate.State, d *capacity.Decision, v view) *topologyv1.Command {
	t := s.Topology
	stay := slices.DeleteFunc(placement.Members(t), func(n placement.Node) bool { return slices.Contains(d.Leave, n.ID) })
	sizes, known := v.sizes(t)
	if !known {
		d.Waits = append(d.Waits, "nodes are being asked what their vnodes hold")
		return nil
	}
	next, err := placement.Place(t, placement.StrategyOf(&t.Settings), stay, sizes)
	if err != nil {
		d.Waits = append(d.Waits, err.Error())
		return nil
	}
	if small := tooSmall(s, next, v.disks(t), v); small != nil {
		d.Waits = append(d.Waits, small.Name+" has too little free disk space for its share of their data")
		return nil
	}
	names := topology.Convert(d.Leave, t.NodeName)
	leave := "leave"
	if len(names) == 1 {
		leave = "leaves"
	}
	op := clusterstate.Operation{Kind: kindShrink, Remove: d.Leave, Moves: placement.Moves(placement.Of(t), next),
		Title: strings.Join(names, ", ") + " " + leave + ", as fewer nodes are enough"}
	cmd := startOperation(s, op, "capacity", eventName(names), fmt.Sprintf("%s: %s (%d moves)", d.Why, op.Title, len(op.Moves)))
	cmd.Mutations = append(cmd.Mutations, noteScaling(false))
	return cmd
}

func (s controlService) GetCapacity(_ context.Context, r *adminv1.GetCapacityRequest) (*adminv1.GetCapacityResponse, error) {
	state := s.o.machine.state.Load()
	if state == nil {
		return nil, noLeader()
	}
	c := &s.o.scaling
	c.mu.Lock()
	defer c.mu.Unlock()
	d := &c.mu.decision
	resp := &adminv1.GetCapacityResponse{
		Settings: state.Topology.Settings.Proto(), Provisioner: s.o.cfg.Provision.Kind,
		LookedMs: uint64(c.mu.seen.AtMillis), Desired: uint32(d.Desired), Why: d.Why, Waits: d.Waits,
		ScaledUpMs: uint64(state.ScaledUpMillis), ScaledDownMs: uint64(state.ScaledDownMillis),
	}
	if r.GetLoadHistory() {
		resp.LoadHistory = s.o.load.proto()
	}
	switch d.Action {
	case capacity.Up:
		resp.Change = int32(d.Count)
	case capacity.Down:
		resp.Change = -int32(d.Count)
	}
	for _, p := range state.Provisions {
		if p.Kind == clusterstate.Launch && !p.State.Ended() {
			resp.Launching = append(resp.Launching, p.Proto())
		}
	}
	for _, n := range c.mu.seen.Nodes {
		resp.Nodes = append(resp.Nodes, &adminv1.CapacityNode{
			Incarnation: n.Incarnation, Member: n.Member, Leaving: n.Leaving, Known: n.Known, CpuUtilization: n.CPU,
			DiskUsedBytes: n.DiskUsed, DiskTotalBytes: n.DiskTotal, Operations: n.Operations,
		})
	}
	for _, sig := range d.Signals {
		resp.Signals = append(resp.Signals, &adminv1.CapacitySignal{
			Name: sig.Name, Mean: sig.Mean, Peak: sig.Peak, PeakNode: sig.PeakNode, Target: sig.Target, PeakLimit: sig.PeakLimit,
			Wants: uint32(sig.Wants), Enough: uint32(sig.Enough), HotSpot: sig.HotSpot,
		})
	}
	return resp, nil
}
