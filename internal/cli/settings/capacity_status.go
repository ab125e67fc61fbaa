package settings

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/agreed"
	"github.com/kvasirdb/kvasir/internal/capacity"
	"github.com/kvasirdb/kvasir/internal/cli/console"
	"github.com/kvasirdb/kvasir/internal/cli/reach"
	"github.com/kvasirdb/kvasir/internal/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func CapacityStatus(term *console.Terminal, cluster *reach.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "Show the load of the nodes, and the rules for their number",
		Long:    "Shows the rules for the number of nodes, the load of each node, and nodes that are being launched.",
		Example: "  kvctl capacity status\n  kvctl capacity status -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := viewCapacity(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			return term.Print(v.doc, v.writeStatus)
		},
	}
}

// rulesDoc is an auto-scaling group. Utilizations are 0 to 1; a target of 0 does not count.
func rulesDoc(r capacity.Rules) console.Object {
	return console.Object{
		"min_capacity", r.MinCapacity, "max_capacity", r.MaxCapacity,
		"target_cpu_utilization", r.TargetCPU, "target_disk_utilization", r.TargetDisk, "target_operations", r.TargetOperations,
		"scale_up_cooldown_ms", r.ScaleUpCooldown.Milliseconds(), "scale_down_cooldown_ms", r.ScaleDownCooldown.Milliseconds(),
	}
}

// capacityView is how the orchestrators' leader last judged the number of nodes, as a document and in tables.
type capacityView struct {
	*adminv1.GetCapacityResponse
	rules          topology.AutoScalingGroup
	doc            console.Object
	nodes, signals *console.Table
}

func viewCapacity(ctx context.Context, cluster *reach.Connection) (*capacityView, error) {
	t, err := cluster.Topology(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Leader().GetCapacity(ctx, &adminv1.GetCapacityRequest{})
	if err != nil {
		return nil, err
	}
	v := &capacityView{GetCapacityResponse: resp}
	v.rules = agreed.SettingsVersionFromProto(&topologyv1.SettingsVersion{Settings: resp.GetSettings()}).Settings.AutoScalingGroup
	var rules any // null if only people change the number of nodes
	if v.rules.On() {
		rules = rulesDoc(capacity.Rules(v.rules))
	}
	v.doc = console.Object{
		"provisioner", resp.GetProvisioner(), "auto_scaling_group", rules,
		"looked_at", console.OptionalTime(resp.GetLookedMs()), // null until the leader has judged it for the first time
		"nodes", v.addNodes(t), "launching", v.addLaunching(),
		"change", resp.GetChange(), "desired", resp.GetDesired(), "why", resp.GetWhy(), "waits", resp.GetWaits(), "signals", v.addSignals(t),
		"scaled_up_at", console.OptionalTime(resp.GetScaledUpMs()), "scaled_down_at", console.OptionalTime(resp.GetScaledDownMs()),
	}
	return v, nil
}

func (v *capacityView) addNodes(t *topology.Topology) []console.Object {
	v.nodes = console.NewTable("NODE", "ZONE", "STATE", ">CPU", ">DISK", ">OPS/S")
	return console.Convert(v.GetNodes(), func(n *adminv1.CapacityNode) console.Object {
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
			v.nodes.Add(name, zone, state, console.PercentText(n.GetCpuUtilization()), console.PercentText(disk), fmt.Sprintf("%.0f", n.GetOperations()))
		} else {
			v.nodes.Add(name, zone, state, "unknown", "unknown", "unknown")
		}
		return console.Object{
			"node", name, "incarnation", n.GetIncarnation(), "zone", zone, "state", state,
			"known", n.GetKnown(), // false for a node that does not report its load; the following are then 0
			"cpu_utilization", n.GetCpuUtilization(), "disk_used_bytes", n.GetDiskUsedBytes(), "disk_total_bytes", n.GetDiskTotalBytes(),
			"operations", n.GetOperations(),
		}
	})
}

// REQUIRES: addNodes was called.
func (v *capacityView) addLaunching() []console.Object {
	return console.Convert(v.GetLaunching(), func(p *topologyv1.Provision) console.Object {
		state := agreed.ProvisionState(p.GetState()).String()
		v.nodes.Add(p.GetNode(), p.GetZone(), "launching: "+state, "", "", "")
		return console.Object{
			"node", p.GetNode(), "zone", p.GetZone(), "state", state, "why", p.GetWhy(), "asked_at", console.TimeDoc(p.GetAtMs()),
			"failures", p.GetFailures(), "problem", p.GetProblem(),
		}
	})
}

func (v *capacityView) addSignals(t *topology.Topology) []console.Object {
	v.signals = console.NewTable("LOAD", ">MEAN", ">HIGHEST", "ON", ">TARGET", ">NODES AT TARGET", ">ENOUGH")
	return console.Convert(v.GetSignals(), func(s *adminv1.CapacitySignal) console.Object {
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
		v.signals.Add(name, loadText(name, s.GetMean()), loadText(name, s.GetPeak()), on, target, s.GetWants(), s.GetEnough())
		return console.Object{
			"name", name, "mean", s.GetMean(), "peak", s.GetPeak(), "peak_node", node, "target", s.GetTarget(), "peak_limit", s.GetPeakLimit(),
			"wants", s.GetWants(), "enough", s.GetEnough(), "hot_spot", s.GetHotSpot(),
		}
	})
}

const noRules = "the setting auto_scaling_group is not set, so only people change the number of nodes; " +
	"set it with: kvctl config set -f rules.yaml"

func (v *capacityView) writeStatus(w io.Writer) {
	if !v.rules.On() {
		fmt.Fprintln(w, noRules)
		return
	}
	provisioner := v.GetProvisioner()
	if provisioner == "recommend" {
		provisioner = "recommend: only people launch and stop nodes"
	}
	console.Fields(w, "rules", capacity.Rules(v.rules).String(), "provisioner", provisioner, "nodes wanted", fmt.Sprint(v.GetDesired()),
		"last scale-up", console.TextOr(console.OptionalTime(v.GetScaledUpMs()), "never"), "last scale-down", console.TextOr(console.OptionalTime(v.GetScaledDownMs()), "never"))
	fmt.Fprintln(w)
	v.nodes.Write(w)
}
