package nodes

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// watchEvery is how often --watch asks again.
const watchEvery = 2 * time.Second

func ClusterStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show nodes, orchestrators and namespaces with their health",
		Long: `Shows the nodes, orchestrators and namespaces with their health. If no orchestrator is running, a
node answers with what it knows. kvctl node status shows more about each node.`,
		Example: `  kvctl cluster status
  kvctl cluster status --watch
  kvctl cluster status -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if watch && term.Format != terminal.OutputTable {
				return terminal.Usagef("--watch cannot be combined with --output %s: a document is written once", term.Format)
			}
			if watch {
				return watchStatus(cmd.Context(), term, cluster)
			}
			v, err := connect.FetchFresh(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			return term.Print(clusterDocOf(v), func(w io.Writer) { writeCluster(w, v) })
		},
	}
	cmd.Flags().BoolVar(&watch, "watch", false, "show it again every "+display.DurationText(watchEvery)+" until interrupted")
	return cmd
}

// watchStatus shows the status again and again, and errors in its place: the cluster may come back.
func watchStatus(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) error {
	for {
		v, err := connect.FetchFresh(ctx, cluster)
		if ctx.Err() != nil {
			return nil
		}
		if _, ok := errors.AsType[terminal.UsageError](err); ok {
			return err // it will not go away
		}
		var page bytes.Buffer
		if term.StdoutIsTerminal {
			fmt.Fprint(terminal.Unescaped(term.Stdout), terminal.Home) // if this fails, so does the write of the page
		}
		if err != nil {
			fmt.Fprintln(&page, err)
		} else {
			writeCluster(&page, v)
		}
		if !term.StdoutIsTerminal {
			page.WriteByte('\n')
		}
		if _, err := term.Stdout.Write(page.Bytes()); err != nil {
			return terminal.WriteError(err)
		}
		if !terminal.Sleep(ctx, watchEvery) {
			return nil
		}
	}
}

func clusterDocOf(v *view.Cluster) display.Object {
	t := v.Topology
	return display.Object{
		"cluster_id", t.ClusterID, "epoch", t.Epoch, "formed", t.Formed(), "founding_nodes", t.FoundingNodes, "vnodes", t.Vnodes,
		"cluster_version", t.Version, "cluster_version_waits_for", v.VersionWaitsFor(),
		"answered_by", v.AnsweredBy, "control_plane_available", v.Controlled,
		"control_problems", v.ControlProblems(), "health", v.Assess().Status, // as in kvctl health
		"conditions", topology.Convert(v.Conditions, func(c *topologyv1.Condition) display.Object {
			return display.Object{"kind", c.GetKind(), "text", c.GetText(), "since", display.TimeDoc(c.GetSinceMs())}
		}),
		"nodes", v.NodeDocs(), "orchestrators", topology.Convert(v.Orchestrators, orchestratorDoc), "namespaces", view.NamespaceDocs(t),
		"losses", topology.Convert(v.Losses, view.NewLossDoc), // what was given up as lost, oldest first
	}
}

func orchestratorDoc(o *adminv1.ObservedOrchestrator) display.Object {
	st, state := o.GetStatus(), "unknown"
	if o.GetReachable() {
		state = cmp.Or(orchestratorState(o), state)
	}
	return display.Object{
		"name", o.GetName(), "reachable", o.GetReachable(), "state", state, "leader", st.GetLeader(), "term", st.GetTerm(),
		"applied_index", st.GetAppliedIndex(), "epoch", st.GetEpoch(), "uptime_ms", st.GetUptimeMs(),
		"leader_contact_ms", st.GetLeaderContactMs(), "software", st.GetSoftware(),
	}
}

// shownNamespaces is how many namespaces the status lists, so that the rest of it stays on the screen.
const shownNamespaces = 20

// writeCluster writes the status for people, in at most 80 columns.
func writeCluster(w io.Writer, v *view.Cluster) {
	t := v.Topology
	ring := fmt.Sprintf("%s on %s", display.Plural(int(t.Vnodes), "vnode"), display.Plural(len(t.Members()), "node"))
	if !t.Formed() {
		ring = fmt.Sprintf("not formed: %d of %d founding nodes have registered", t.DataNodes(), t.FoundingNodes)
	}
	health := v.Assess()
	display.Fields(w, append([]string{
		"cluster", t.ClusterID, "version", v.VersionText(), "epoch", topology.EpochString(t.Epoch), "ring", ring, "answered by", v.AnsweredBy, "health", health.Status,
	}, versionsOf(v)...)...)
	display.Paragraph(w, health.ControlProblems)
	if len(v.Nodes) > 0 {
		fmt.Fprintln(w)
		nodeTable(v).Write(w)
		v.WriteReasons(w)
	}
	display.Lines(w, health.Failures())
	display.Paragraph(w, topology.Convert(v.Conditions, (*topologyv1.Condition).GetText))
	orchestratorTable(v).WriteBelow(w)
	if len(t.Namespaces) > 0 {
		fmt.Fprintln(w)
		view.WriteNamespaces(w, t, shownNamespaces, nil)
		if more := len(t.Namespaces) - shownNamespaces; more > 0 {
			fmt.Fprintf(w, "%s more: kvctl namespace ls\n", display.Plural(more, "namespace"))
		}
	}
	for _, l := range v.Losses {
		fmt.Fprintf(w, "\nepoch %s, %s: %s\n", topology.EpochString(l.Epoch), time.UnixMilli(l.AtMillis).UTC().Format(time.RFC3339), l.Describe())
	}
}

// versionsOf returns a field for each version of the software, with the processes that run it where there are
// several.
func versionsOf(v *view.Cluster) (out []string) {
	runs := map[string][]string{}
	add := func(name, version string) {
		if version != "" {
			runs[version] = append(runs[version], name)
		}
	}
	for _, n := range v.Nodes {
		add(n.Name, n.Status.GetSoftware())
	}
	for _, o := range v.Orchestrators {
		if o.GetReachable() {
			add(o.GetName(), o.GetStatus().GetSoftware())
		}
	}
	for _, version := range slices.Sorted(maps.Keys(runs)) {
		text := version
		if len(runs) > 1 {
			text += ": " + strings.Join(runs[version], ", ")
		}
		out = append(out, "software", text)
	}
	return out
}

func nodeTable(v *view.Cluster) *display.Table {
	tab := display.NewTable("NODE", "ROLE", "ZONE", "STATE", "HEALTH", ">SLOTS", ">CPU", ">DISK", ">OPS/S")
	for _, n := range v.All() {
		cells := []any{n.Name, n.Role, n.Where(), n.StateText(), n.HealthText(), v.Slots[n.Incarnation]}
		if st := n.Status; st != nil {
			cells = append(cells, CpuText(st), display.SizeText(st.GetDiskUsedBytes()), display.RateText(view.OperationsPerSecond(st)))
		}
		tab.Add(cells...)
	}
	return tab
}

func orchestratorTable(v *view.Cluster) *display.Table {
	tab := display.NewTable("ORCHESTRATOR", "STATE", ">TERM", ">EPOCH", ">UPTIME", ">HEARD LEADER")
	for _, o := range v.Orchestrators {
		st := o.GetStatus()
		if !o.GetReachable() || st == nil {
			tab.Add(o.GetName(), "does not answer")
			continue
		}
		cells := []any{o.GetName(), orchestratorState(o), st.GetTerm(), topology.EpochString(st.GetEpoch()), display.MillisText(st.GetUptimeMs())}
		if st.GetRaftState() != "leader" && st.GetLeader() != "" {
			cells = append(cells, display.MillisText(st.GetLeaderContactMs())+" ago")
		}
		tab.Add(cells...)
	}
	return tab
}
