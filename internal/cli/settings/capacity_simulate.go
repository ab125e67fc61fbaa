package settings

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

// simulateFlags say what rules are tried on.
type simulateFlags struct {
	capacity.Options
	curve, file string
	peak        float64
	vnodes      uint32
	replicas    int
	width       int
}

// ruleFlags are the flags that set a rule.
var ruleFlags = []struct{ flag, rule string }{
	{"min", "min_capacity"},
	{"max", "max_capacity"},
	{"target-cpu", "target_cpu_utilization"},
	{"target-disk", "target_disk_utilization"},
	{"scale-up-cooldown", "scale_up_cooldown"},
	{"scale-down-cooldown", "scale_down_cooldown"},
}

func CapacitySimulate(term *terminal.Terminal, _ *connect.Connection) *cobra.Command {
	var f simulateFlags
	cmd := &cobra.Command{
		Use:   "simulate",
		Short: "Try scaling rules on a load curve",
		Long: `Replays a load curve against scaling rules, and draws load, nodes and CPU over time. Each decision
is listed with its reason. Nothing is changed, and no cluster is needed.

The curve is a CSV file of seconds and load (any unit), or one of
` + strings.Join(capacity.Names(), ", ") + `, which are scaled to a highest load of --peak.
The rules come from a file as for kvctl config set -f. Flags override the file, and rules that are
given in neither have their defaults.

The model is simple: the serving nodes share the load evenly, except for one that has --skew times
the mean. A node takes --launch-time to register, and --move-time to join or leave.`,
		Example: `  kvctl capacity simulate --curve day --load-per-node 10000 --peak 80000
  kvctl capacity simulate --curve load.csv --load-per-node 10000 --min 3 --max 24
  kvctl capacity simulate -f rules.yaml --curve spike --load-per-node 10000
  kvctl capacity simulate --curve week --min 10 --max 1000 --load-per-node 1 --peak 800`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			rules, err := simulatedRules(term, cmd, f)
			if err != nil {
				return err
			}
			curve, err := f.load()
			if err != nil {
				return err
			}
			run, err := capacity.Simulate(rules, curve, f.Options)
			if err != nil {
				return terminal.UsageError{Err: err}
			}
			return term.Print(struct {
				Rules display.Object `json:"auto_scaling_group"`
				*capacity.Run
			}{view.RulesDoc(rules), run}, func(w io.Writer) { fmt.Fprint(w, run.Draw(rules, f.width)) })
		},
	}
	f.Options = capacity.DefaultOptions(10000)
	l := cmd.Flags()
	l.StringVar(&f.curve, "curve", "day", "CSV file of seconds and load, or "+strings.Join(capacity.Names(), ", "))
	l.Float64Var(&f.NodeCapacity, "load-per-node", f.NodeCapacity, "load that uses all CPU of a node, in the curve's unit")
	l.Float64Var(&f.peak, "peak", 0, "scale the curve to this highest load (default: a file as it is, other curves 5 times --load-per-node)")
	l.StringVarP(&f.file, "file", "f", "", "YAML file with an auto_scaling_group, - for stdin")
	defaults := topology.Settings{AutoScalingGroup: topology.DefaultGroup()}.Values()
	for _, r := range ruleFlags {
		l.String(r.flag, defaults[groupSetting(r.rule)], r.rule)
	}
	l.IntVar(&f.Nodes, "nodes", 0, "nodes at the start (default: as many as the load needs)")
	l.Var(&terminal.Value[time.Duration]{Target: &f.LaunchTime, Kind: "duration", Text: f.LaunchTime.String(), Parse: parse.Duration},
		"launch-time", "time until a launched node registers")
	l.Var(&terminal.Value[time.Duration]{Target: &f.MoveTime, Kind: "duration", Text: f.MoveTime.String(), Parse: parse.Duration},
		"move-time", "time until a node has joined the ring, or left it")
	l.Float64Var(&f.Skew, "skew", f.Skew, "load of the busiest node over the mean, 1 or more")
	l.Float64Var(&f.HotSpot, "hot-spot", 0, "load that stays on one node, however many there are")
	l.Var(&terminal.Value[float64]{Target: &f.DiskBytes, Kind: "float", Text: fmt.Sprint(f.DiskBytes), Parse: simulatedBytes},
		"disk-bytes", "size of a node's disk, in bytes or as 2TB")
	l.Var(&terminal.Value[float64]{Target: &f.DataBytes, Kind: "float", Text: "", Parse: simulatedBytes}, "data-bytes", "what all nodes hold at the start, replicas included")
	l.Var(&terminal.Value[float64]{Target: &f.GrowthBytesPerSecond, Kind: "float", Text: "", Parse: simulatedBytes}, "growth-bytes", "by how much that grows each second")
	l.Uint32Var(&f.vnodes, "vnodes", 256, "vnodes of the ring, which limit max_capacity")
	l.IntVar(&f.replicas, "replicas", 3, "the largest N in use, which limits min_capacity")
	l.IntVar(&f.width, "width", 80, "columns of the drawing, 40 or more")
	return cmd
}

// simulatedBytes reads a size, or any number of bytes: 2e12, or -1000 for data that shrink.
func simulatedBytes(s string) (float64, error) {
	if f, err := strconv.ParseFloat(s, 64); err == nil {
		return f, nil
	}
	n, err := parse.Size(s)
	return float64(n), err
}

func groupSetting(rule string) string { return topology.SettingGroup + "." + rule }

// simulatedRules returns what the file and the flags ask for, checked as the cluster would.
func simulatedRules(term *terminal.Terminal, cmd *cobra.Command, f simulateFlags) (capacity.Rules, error) {
	if f.vnodes < 1 || f.replicas < 1 {
		return capacity.Rules{}, terminal.Usagef("--vnodes %d, --replicas %d: want 1 or more", f.vnodes, f.replicas)
	}
	values := map[string]string{groupSetting("min_capacity"): fmt.Sprint(topology.DefaultGroup().MinCapacity)}
	if f.file != "" {
		file, err := readSettings(term, f.file)
		if err != nil {
			return capacity.Rules{}, err
		}
		if file[topology.SettingGroup] == topology.NoGroup {
			return capacity.Rules{}, terminal.Usagef("%s: there are no rules in it, as %s is %s", f.file, topology.SettingGroup, topology.NoGroup)
		}
		maps.Copy(values, file)
	}
	for _, r := range ruleFlags {
		if flag := cmd.Flags().Lookup(r.flag); flag.Changed {
			values[groupSetting(r.rule)] = flag.Value.String()
		}
	}
	settings, err := topology.DefaultSettings().With(values)
	if err != nil {
		return capacity.Rules{}, terminal.UsageError{Err: err}
	}
	rules := capacity.Rules(settings.AutoScalingGroup)
	if err := rules.ValidateFor(f.vnodes, f.replicas); err != nil {
		return rules, terminal.UsageError{Err: err}
	}
	return rules, nil
}

// load returns the curve that is asked for.
func (f *simulateFlags) load() (capacity.Curve, error) {
	if slices.Contains(capacity.Names(), f.curve) {
		curve, err := capacity.Named(f.curve)
		return curve.Scale(cmp.Or(f.peak, 5*f.NodeCapacity)), err
	}
	file, err := os.Open(f.curve)
	if err != nil {
		return nil, terminal.Usagef("--curve: %v; want a CSV file, or one of %s", err, strings.Join(capacity.Names(), ", "))
	}
	defer file.Close()
	curve, err := capacity.ParseCurve(file)
	if err != nil {
		return nil, terminal.Usagef("--curve %s: %v", f.curve, err)
	}
	if f.peak > 0 {
		most := slices.MaxFunc(curve, func(a, b capacity.Point) int { return cmp.Compare(a.Load, b.Load) }).Load
		if most > 0 {
			curve = curve.Scale(f.peak / most)
		}
	}
	return curve, nil
}
