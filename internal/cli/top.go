package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/nodes"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// topTimeout bounds how long the nodes may take to answer, so that one that hangs does not delay the others.
const topTimeout = time.Second

// topNamespaces is how many namespaces are shown.
const topNamespaces = 10

func topCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	interval, once, keys := time.Duration(0), false, 10
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the load of the nodes and namespaces, and the hot keys, live",
		Long: `Shows the load of each node: CPU as a share of what the process may use (mean of 60 s), memory, the
reads, writes and scans that the node coordinates per second with their p50 and p99 latency (of the
last 30 to 60 s), and the requests in flight.

The next table shows the namespaces whose requests took the most time in the last 10 s. In this
table, a request counts once for each of its keys. IN FLIGHT is the average number of requests in
progress. SLOW counts the slow requests of the last minute, which kvctl slow explains.

Hot keys are the keys with the most requests in the last 10 to 20 s. Their counts are lower bounds.
Only a sample of the requests is counted, so keys with few requests are missing.

On a terminal, the figures are updated every --interval until you press q or Ctrl-C. Without a
terminal, and with --once, -o json or -o yaml, they are printed once. Rates are measured between two
updates.`,
		Example: `  kvctl top
  kvctl top --interval 5s --keys 20
  kvctl top --once -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			before, err := takeSample(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			if !once && term.StdoutIsTerminal && term.Format == terminal.OutputTable {
				return showTop(cmd.Context(), term, cluster, before, interval, keys)
			}
			if !terminal.Sleep(cmd.Context(), min(interval, time.Second)) {
				return cmd.Context().Err()
			}
			now, err := takeSample(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			v := newTopView(now, before, keys)
			return term.Print(v.doc, v.write)
		},
	}
	fl := cmd.Flags()
	fl.Var(terminal.DurationFlag(&interval, 2*time.Second, 100*time.Millisecond), "interval", "time between two updates")
	fl.BoolVar(&once, "once", false, "print the figures once")
	fl.Var(terminal.CountFlag(&keys, 0, 256), "keys", "number of hot keys to show at most (default 10)")
	return cmd
}

// showTop updates the figures until somebody has seen enough.
func showTop(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, before *topSample, interval time.Duration, keys int) error {
	ctx, s := term.OpenScreen(ctx)
	defer s.Close()
	for wait := min(interval, time.Second); terminal.Sleep(ctx, wait); wait = interval {
		now, err := takeSample(ctx, cluster)
		if ctx.Err() != nil {
			return nil
		}
		var page bytes.Buffer
		if err != nil {
			fmt.Fprintf(&page, "trying again\nkvctl: %v\n", err)
		} else {
			newTopView(now, before, keys).write(&page)
			before = now
		}
		if err := s.Show(bytes.Replace(page.Bytes(), []byte("\n"), []byte("; press q to quit\n"), 1)); err != nil {
			return err
		}
	}
	return nil
}

// topSample is what all nodes reported at one time.
type topSample struct {
	topology *topology.Topology
	nodes    []connect.Answered[topAnswer]
}

type topAnswer struct {
	status *adminv1.NodeStatus
	hot    *adminv1.GetHotKeysResponse
	use    *adminv1.GetNamespaceUseResponse
}

func takeSample(ctx context.Context, cluster *connect.Connection) (*topSample, error) {
	t, err := cluster.Topology(ctx)
	if err != nil {
		return nil, err
	}
	s := &topSample{t, connect.Unanswered[topAnswer](t, connect.AnyNode)}
	ask := func(ctx context.Context, cc *grpc.ClientConn) (a topAnswer, err error) {
		if a.status, err = view.AskStatus(ctx, cc); err != nil {
			return a, err
		}
		a.hot, err = adminv1.NewStatusServiceClient(cc).GetHotKeys(ctx, &adminv1.GetHotKeysRequest{Limit: 256})
		if err == nil {
			a.use, err = adminv1.NewUsageServiceClient(cc).GetNamespaceUse(ctx, &adminv1.GetNamespaceUseRequest{})
		}
		return a, err
	}
	err = connect.AskAll(ctx, cluster, s.nodes, min(cluster.Timeout, topTimeout), ask)
	for _, n := range s.nodes {
		if e := kverror.AsError(n.Err); e != nil && e.Refused() { // as by all others
			return nil, e
		}
	}
	return s, err
}

// topView is what top shows, as a document and in tables.
type topView struct {
	doc                        display.Object
	perSecond                  float64
	nodes, namespaces, hotKeys *display.Table
	problems                   []string
}

func newTopView(now, before *topSample, keys int) *topView {
	v := &topView{nodes: display.NewTable("NODE", "STATE", ">CPU", ">MEMORY", ">IN FLIGHT", ">GETS/S", ">P50", ">P99", ">PUTS/S", ">P50", ">P99", ">SCANS/S")}
	reports := topology.Convert(now.nodes, func(n connect.Answered[topAnswer]) *adminv1.GetHotKeysResponse { return n.Answer.hot })
	var use []*adminv1.NamespaceUse
	for _, n := range now.nodes {
		use = append(use, n.Answer.use.GetNamespaces()...)
	}
	var namespaces, hotKeys []display.Object
	v.namespaces, namespaces = view.BusiestNamespaces(now.topology, use, topNamespaces)
	v.hotKeys, hotKeys = view.HotKeys(now.topology, reports, keys)
	earlier := map[uint64]*adminv1.NodeStatus{}
	for _, n := range before.nodes {
		earlier[n.Incarnation] = n.Answer.status
	}
	nodes := topology.Convert(now.nodes, func(n connect.Answered[topAnswer]) display.Object { return v.add(n, earlier[n.Incarnation]) })
	v.doc = display.Object{"per_second", display.Number(v.perSecond), "nodes", nodes, "namespaces", namespaces, "hot_keys", hotKeys}
	return v
}

// add returns a node as a document, and adds it to the table. was is its status in the sample before.
func (v *topView) add(n connect.Answered[topAnswer], was *adminv1.NodeStatus) display.Object {
	st, state, problem := n.Answer.status, "unknown", ""
	cells := []any{n.Name, state}
	if n.Err != nil {
		st, problem = nil, kverror.AsError(n.Err).Message
	} else {
		state, problem = topology.StateText(st.GetState()), st.GetReason()
		cells = []any{n.Name, state, nodes.CpuText(st), display.SizeText(st.GetMemoryBytes()), st.GetRequestsInFlight()}
	}
	if problem != "" {
		v.problems = append(v.problems, n.Name+": "+problem)
	}
	between := display.Millis(int64(st.GetSampledAtMs() - was.GetSampledAtMs())) // by the node's clock
	rate := func(now, was *adminv1.OperationStats) display.Object {
		perSecond := now.GetPerSecond()
		// Otherwise the node was restarted, or its clock was set.
		if was != nil && now.GetTotal() >= was.GetTotal() && between > 0 {
			perSecond = float64(now.GetTotal()-was.GetTotal()) / between.Seconds()
		}
		v.perSecond += perSecond
		if n.Err == nil {
			cells = append(cells, display.RateText(perSecond), display.MicroText(now.GetP50Us()), display.MicroText(now.GetP99Us()))
		}
		return display.Object{"per_second", display.Number(perSecond), "p50_ms", float64(now.GetP50Us()) / 1000, "p99_ms", float64(now.GetP99Us()) / 1000}
	}
	doc := display.Object{
		"name", n.Name, "incarnation", n.Incarnation, "state", state, "problem,omitempty", problem,
		"cpu_utilization", display.Number(st.GetCpuUtilization()),
		"memory_bytes", st.GetMemoryBytes(), "requests_in_flight", st.GetRequestsInFlight(),
		"gets", rate(st.GetGet(), was.GetGet()), "puts", rate(st.GetPut(), was.GetPut()), "scans", rate(st.GetScan(), was.GetScan()),
	}
	v.nodes.Add(cells...)
	return doc
}

func (v *topView) write(w io.Writer) {
	fmt.Fprintf(w, "%s, %s operations/s\n\n", display.Plural(len(v.nodes.Rows), "node"), display.RateText(v.perSecond))
	v.nodes.Write(w)
	display.Lines(w, v.problems)
	v.namespaces.WriteBelow(w)
	if len(v.hotKeys.Rows) == 0 {
		fmt.Fprintf(w, "\nno hot keys\n")
	}
	v.hotKeys.WriteBelow(w)
}
