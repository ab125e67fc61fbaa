package console

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

var capacityPage = &page{
	name: "capacity", Title: "Capacity", Link: "capacity",
	live: []string{"decision", "curves", "events"}, update: drawCapacity, still: []string{"whatif"}, once: drawWhatIf,
}

type capacityData struct {
	Headline    string
	Explanation []string
	Rules       string
	Signals     *display.Table
	Charts      []chart
	NoCharts    error
	Grafana     string
	Events      events
	// BackupMillis is when the newest regular backup began, or 0. The history does not have backups.
	BackupMillis uint64
}

func drawCapacity(l *pageView) (any, error) {
	s, err := l.state()
	if err != nil {
		return nil, err
	}
	nodes := display.Plural(s.Topology.DataNodes(), "data node")
	d := &capacityData{Headline: "the cluster has " + nodes, Grafana: l.cfg.Grafana}
	if resp, err := l.session.capacity.get(l.ctx); err != nil {
		d.Explanation = []string{"what the orchestrators want is not known: " + err.Error()}
	} else {
		v := view.CapacityOf(s.Topology, resp)
		if d.Explanation = v.Explanation(); v.Rules.On() && resp.GetLookedMs() != 0 {
			d.Headline = fmt.Sprintf("the cluster has %s, and wants %d", nodes, resp.GetDesired())
			d.Rules, d.Signals = capacity.Rules(v.Rules).String(), v.Signals
		}
	}
	load, err := l.session.load.get(l.ctx)
	if d.NoCharts = err; err == nil {
		d.Charts = load.charts()
	}
	d.Events = l.events(fewEvents, view.AboutCapacity)
	if operations, err := l.session.operations.get(l.ctx); err == nil {
		d.BackupMillis = view.BackupsOf(s.Topology.Settings.Backup, operations.GetBackup()).GetNewestMs()
	}
	return d, nil
}

const (
	// maxSimulated bounds the nodes of a simulation, because the serving process runs it.
	maxSimulated = 100
	// maxPoints bounds the points of a simulated curve.
	maxPoints = 500
)

// whatIf is the form of kvctl capacity simulate, with its result. The fields have the names of the flags.
type whatIf struct {
	Curve   string
	Curves  []string
	Fields  []field
	Problem error
	Summary string
	Charts  []chart
	Command string
}

type field struct{ Name, Label, Value string }

func drawWhatIf(l *pageView) (any, error) {
	s, err := l.state()
	if err != nil {
		return nil, err
	}
	settings := s.Topology.Settings
	if !settings.AutoScalingGroup.On() {
		settings.AutoScalingGroup = topology.DefaultGroup()
	}
	rule := func(name string) string { return settings.Values()[topology.SettingGroup+"."+name] }
	w := &whatIf{Curve: cmp.Or(l.form.Get("curve"), "day"), Curves: capacity.Names(), Fields: []field{
		{"peak", "Highest load", "50000"}, {"load-per-node", "Load that saturates a node", "10000"},
		{"min", "Fewest nodes", rule("min_capacity")}, {"max", "Most nodes", rule("max_capacity")}, {"target-cpu", "Target CPU", rule("target_cpu_utilization")},
	}}
	w.Command = "kvctl capacity simulate --curve " + parse.ShellWord(w.Curve)
	values := map[string]string{}
	for i := range w.Fields {
		f := &w.Fields[i]
		f.Value = cmp.Or(strings.TrimSpace(l.form.Get(f.Name)), f.Value)
		values[f.Name] = f.Value
		w.Command += fmt.Sprintf(" --%s %s", f.Name, parse.ShellWord(f.Value))
	}
	w.Command += fmt.Sprintf(" --scale-up-cooldown %s --scale-down-cooldown %s", rule("scale_up_cooldown"), rule("scale_down_cooldown"))
	vnodes, replicas := s.Topology.Vnodes, max(1, s.Topology.LargestN())
	w.Command += fmt.Sprintf(" --vnodes %d --replicas %d", vnodes, replicas)
	if l.form.Has("curve") {
		w.Problem = l.limited(func() error { return w.simulate(settings, values, vnodes, replicas) })
	}
	return w, nil
}

func (w *whatIf) simulate(settings topology.Settings, values map[string]string, vnodes uint32, replicas int) error {
	var loads [2]float64
	for i, f := range w.Fields[:2] {
		var err error
		if loads[i], err = strconv.ParseFloat(f.Value, 64); err != nil || !(loads[i] >= 1 && loads[i] <= 1e12) {
			return fmt.Errorf("%s: %q: want a number of operations a second, such as 10000", f.Label, f.Value)
		}
	}
	group := topology.SettingGroup + "."
	tried, err := topology.DefaultSettings().With(map[string]string{
		group + "min_capacity": values["min"], group + "max_capacity": values["max"], group + "target_cpu_utilization": values["target-cpu"],
		group + "scale_up_cooldown": settings.AutoScalingGroup.ScaleUpCooldown.String(), group + "scale_down_cooldown": settings.AutoScalingGroup.ScaleDownCooldown.String(),
	})
	if err != nil {
		return err
	}
	rules := capacity.Rules(tried.AutoScalingGroup)
	if rules.MaxCapacity > maxSimulated {
		return fmt.Errorf("this page simulates up to %d nodes: use the command below for more", maxSimulated)
	}
	if err := rules.ValidateFor(vnodes, replicas); err != nil {
		return err
	}
	curve, err := capacity.Named(w.Curve)
	if err != nil {
		return err
	}
	run, err := capacity.Simulate(rules, curve.Scale(loads[0]), capacity.DefaultOptions(loads[1]))
	if err == nil {
		w.describe(run)
	}
	return err
}

func (w *whatIf) describe(run *capacity.Run) {
	var load, nodes []point
	for steps := range slices.Chunk(run.Steps, len(run.Steps)/maxPoints+1) {
		peak := slices.MaxFunc(steps, func(a, b capacity.Step) int { return cmp.Compare(a.Load, b.Load) })
		load, nodes = append(load, point{peak.AtMillis, peak.Load}), append(nodes, point{peak.AtMillis, float64(peak.Nodes)})
	}
	end := run.Steps[len(run.Steps)-1].AtMillis
	w.Charts = []chart{newChart("Load", load, 0, end, display.Millis(end)), newChart("Nodes", nodes, 0, end, display.Millis(end))}
	for i := range w.Charts {
		w.Charts[i].From, w.Charts[i].To = "start", display.DurationText(display.Millis(end).Round(time.Minute))
	}
	s := run.Summary
	w.Summary = fmt.Sprintf("The cluster would have %d to %s, for %.0f node hours. The load would be above the target for %s, and need at most %s of the CPU.",
		s.LeastNodes, display.Plural(s.MostNodes, "node"), s.NodeHours, display.MillisText(s.AboveMillis), display.PercentText(s.MaxCPU))
}
