package view

import (
	"fmt"
	"io"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// RulesDoc is an auto-scaling group. Utilizations are 0 to 1; a target of 0 does not count.
func RulesDoc(r capacity.Rules) display.Object {
	return display.Object{
		"min_capacity", r.MinCapacity, "max_capacity", r.MaxCapacity,
		"target_cpu_utilization", r.TargetCPU, "target_disk_utilization", r.TargetDisk, "target_operations", r.TargetOperations,
		"scale_up_cooldown_ms", r.ScaleUpCooldown.Milliseconds(), "scale_down_cooldown_ms", r.ScaleDownCooldown.Milliseconds(),
	}
}

// Capacity is how the orchestrators' leader last judged the number of nodes, as a document and in tables.
type Capacity struct {
	*adminv1.GetCapacityResponse
	Rules          topology.AutoScalingGroup
	Doc            display.Object
	nodes, Signals *display.Table
}

func CapacityOf(t *topology.Topology, resp *adminv1.GetCapacityResponse) *Capacity {
	v := &Capacity{GetCapacityResponse: resp}
	v.Rules = clusterstate.SettingsVersionFromProto(&topologyv1.SettingsVersion{Settings: resp.GetSettings()}).Settings.AutoScalingGroup
	var rules any // null if only people change the number of nodes
	if v.Rules.On() {
		rules = RulesDoc(capacity.Rules(v.Rules))
	}
	v.Doc = display.Object{
		"provisioner", resp.GetProvisioner(), "auto_scaling_group", rules,
		"looked_at", display.OptionalTime(resp.GetLookedMs()), // null until the leader has judged it for the first time
		"nodes", v.addNodes(t), "launching", v.addLaunching(),
		"change", resp.GetChange(), "desired", resp.GetDesired(), "why", resp.GetWhy(), "waits", resp.GetWaits(), "signals", v.addSignals(t),
		"scaled_up_at", display.OptionalTime(resp.GetScaledUpMs()), "scaled_down_at", display.OptionalTime(resp.GetScaledDownMs()),
	}
	return v
}

func (v *Capacity) addNodes(t *topology.Topology) []display.Object {
	v.nodes = display.NewTable("NODE", "ZONE", "STATE", ">CPU", ">DISK", ">OPS/S")
	return topology.Convert(v.GetNodes(), func(n *adminv1.CapacityNode) display.Object {
		name, state, zone := t.NodeName(n.GetIncarnation()), "spare", ""
		switch {
		case n.GetLeaving():
			state = "leaving"
		case n.GetMember():
			state = "member"
		}
		if node := t.Node(n.GetIncarnation()); node != nil {
			zone = node.Zone
		}
		if n.GetKnown() {
			disk := float64(n.GetDiskUsedBytes()) / float64(max(n.GetDiskTotalBytes(), 1))
			v.nodes.Add(name, zone, state, display.PercentText(n.GetCpuUtilization()), display.PercentText(disk), fmt.Sprintf("%.0f", n.GetOperations()))
		} else {
			v.nodes.Add(name, zone, state, "unknown", "unknown", "unknown")
		}
		return display.Object{
			"node", name, "incarnation", n.GetIncarnation(), "zone", zone, "state", state,
			"known", n.GetKnown(), // false for a node that does not report its load; the following are then 0
			"cpu_utilization", n.GetCpuUtilization(), "disk_used_bytes", n.GetDiskUsedBytes(), "disk_total_bytes", n.GetDiskTotalBytes(),
			"operations", n.GetOperations(),
		}
	})
}

// REQUIRES: addNodes was called.
func (v *Capacity) addLaunching() []display.Object {
	return topology.Convert(v.GetLaunching(), func(p *topologyv1.Provision) display.Object {
		state := clusterstate.ProvisionState(p.GetState()).String()
		v.nodes.Add(p.GetNode(), p.GetZone(), "launching: "+state, "", "", "")
		return display.Object{
			"node", p.GetNode(), "zone", p.GetZone(), "state", state, "why", p.GetWhy(), "asked_at", display.TimeDoc(p.GetAtMs()),
			"failures", p.GetFailures(), "problem", p.GetProblem(),
		}
	})
}

func (v *Capacity) addSignals(t *topology.Topology) []display.Object {
	v.Signals = display.NewTable("LOAD", ">MEAN", ">HIGHEST", "ON", ">TARGET", ">NODES AT TARGET", ">ENOUGH")
	return topology.Convert(v.GetSignals(), func(s *adminv1.CapacitySignal) display.Object {
		name, node, target := s.GetName(), "", "none"
		if s.GetPeakNode() != 0 {
			node = t.NodeName(s.GetPeakNode())
		}
		if s.GetTarget() > 0 {
			target = loadText(name, s.GetTarget())
		}
		on := node
		if s.GetHotSpot() {
			on += " (a hot spot)"
		}
		v.Signals.Add(name, loadText(name, s.GetMean()), loadText(name, s.GetPeak()), on, target, s.GetWants(), s.GetEnough())
		return display.Object{
			"name", name, "mean", s.GetMean(), "peak", s.GetPeak(), "peak_node", node, "target", s.GetTarget(), "peak_limit", s.GetPeakLimit(),
			"wants", s.GetWants(), "enough", s.GetEnough(), "hot_spot", s.GetHotSpot(),
		}
	})
}

const noRules = "the setting auto_scaling_group is not set, so the cluster is not scaled automatically; " +
	"set it with: kvctl config set -f rules.yaml"

func (v *Capacity) WriteStatus(w io.Writer) {
	if !v.Rules.On() {
		fmt.Fprintln(w, noRules)
		return
	}
	provisioner := v.GetProvisioner()
	if provisioner == "recommend" {
		provisioner = "recommend: nodes are not launched or stopped automatically"
	}
	display.Fields(w, "rules", capacity.Rules(v.Rules).String(), "provisioner", provisioner, "nodes wanted", fmt.Sprint(v.GetDesired()),
		"last scale-up", display.TextOr(display.OptionalTime(v.GetScaledUpMs()), "never"), "last scale-down", display.TextOr(display.OptionalTime(v.GetScaledDownMs()), "never"))
	fmt.Fprintln(w)
	v.nodes.Write(w)
}

// Explanation says how many nodes the orchestrators want, why, and what delays that.
func (v *Capacity) Explanation() []string {
	switch {
	case !v.Rules.On():
		return []string{noRules}
	case v.GetLookedMs() == 0:
		return []string{"the leader has not judged the load yet: it was elected a moment ago, or does not know the health of all nodes"}
	}
	out := []string{v.GetWhy()}
	say := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	more, fewer := display.Plural(int(v.GetChange()), "node"), display.Plural(int(-v.GetChange()), "node")
	switch recommends := v.GetProvisioner() == "recommend"; {
	case v.GetChange() > 0 && recommends:
		say("recommended: add %s, to have %d", more, v.GetDesired())
	case v.GetChange() > 0:
		say("the orchestrators add %s, to have %d", more, v.GetDesired())
	case v.GetChange() < 0 && recommends:
		say("recommended: remove %s, to have %d", fewer, v.GetDesired())
	case v.GetChange() < 0:
		say("the orchestrators remove %s, to have %d", fewer, v.GetDesired())
	}
	for _, wait := range v.GetWaits() {
		say("this waits: %s", wait)
	}
	for _, l := range v.GetLaunching() {
		say("%s in zone %s is %s since %s: %s",
			l.GetNode(), l.GetZone(), clusterstate.ProvisionState(l.GetState()), display.TimeDoc(l.GetAtMs()), l.GetWhy())
		if l.GetProblem() != "" {
			say("  the provisioner failed %s; the last error: %s", display.Plural(int(l.GetFailures()), "time"), l.GetProblem())
		}
	}
	return out
}

func (v *Capacity) WriteExplanation(w io.Writer) {
	display.Lines(w, v.Explanation())
	if v.Rules.On() && v.GetLookedMs() != 0 {
		fmt.Fprintln(w)
		v.Signals.Write(w)
	}
}

// loadText writes a value of a load signal.
func loadText(signal string, v float64) string {
	switch signal {
	case capacity.Operations:
		return fmt.Sprintf("%.0f/s", v)
	case capacity.TimeToFull:
		return display.Millis(int64(min(v, 1e9)) * 1000).String()
	}
	return display.PercentText(v)
}

// AboutCapacity reports whether an event tells how the number of nodes changed.
func AboutCapacity(c *topologyv1.Change) bool {
	return slices.Contains([]string{"capacity", "provision", "recovery", "rebalance"}, c.GetSubject())
}
