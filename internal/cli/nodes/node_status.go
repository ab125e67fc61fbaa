// Package nodes has the commands that show the processes of a cluster and what they are doing, and that restart them.
package nodes

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NodeLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the nodes with their addresses", Example: "  kvctl node ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := connect.Fetch(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			return term.Print(v.NodeDocs(), func(w io.Writer) {
				tab := display.NewTable("NODE", "INCARNATION", "ROLE", "ZONE", "ADDRESS", "ADMIN", "HEALTH", ">SLOTS")
				for _, n := range v.All() {
					tab.Add(n.Name, fmt.Sprintf("#%d", n.Incarnation), n.Role, n.Where(), n.Address, n.AdminAddress, n.HealthText(),
						v.Slots[n.Incarnation])
				}
				tab.Write(w)
				v.WriteReasons(w)
			})
		},
	}
}

func NodeStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "status [NODE]",
		Short: "Show how busy and how healthy nodes are",
		Long: `Shows the load and the health of nodes: CPU as a share of what the process may use (mean of 60 s),
memory, disk, operations per second with their p50 and p99 latency, queues, hints kept for other
nodes, and the node's clock compared with the median of its peers. AGE is how old the figures are.
If a node's figures are older than 10 s, the command asks the node directly.

For a single node, the command also shows why the node is considered healthy or unhealthy, and since
when: the orchestrators' last checks, the node's state in gossip, and which connections to other
nodes are missing. A node that is slow, or that only a few others cannot reach, stays healthy, and
the output says so.`,
		Example: `  kvctl node status
  kvctl node status node2
  kvctl node status '#17' -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			v, err := connect.Fetch(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			old := v.Pick(func(n *view.Node) bool { return n.Status == nil || n.Age > view.OldStatus })
			if err := connect.AskNodes(cmd.Context(), cluster, old); err != nil {
				return err
			}
			if len(args) == 0 {
				return term.Print(v.NodeDocs(), func(w io.Writer) { writeNodes(w, v) })
			}
			asked, err := connect.ResolveNode(v.Topology, args[0])
			if err != nil {
				return err
			}
			n := v.Pick(func(n *view.Node) bool { return n.Incarnation == asked.Incarnation })[0]
			return term.Print(v.NodeDoc(n), func(w io.Writer) { writeNode(w, v, n) })
		},
	}
}

func CpuText(st *adminv1.NodeStatus) string { return display.PercentText(st.GetCpuUtilization()) }

// clockText compares a node's clock to those of its peers.
func clockText(st *adminv1.NodeStatus) string {
	if st.GetClockOpinions() == 0 {
		return "no peers"
	}
	text := fmt.Sprintf("%+d ms", st.GetClockOffsetMs())
	if !st.GetClockOk() {
		text += " BAD"
	}
	return text
}

func clockLine(st *adminv1.NodeStatus) string {
	against := "no peer's clock is known"
	if n := st.GetClockOpinions(); n > 0 {
		against = fmt.Sprintf("%s compared to the median of %s", clockText(st), display.Plural(int(n), "peer"))
	}
	return fmt.Sprintf("%s; versions are %d ms ahead of it", against, st.GetClockLeadMs())
}

func hintsText(st *adminv1.NodeStatus) string {
	var count, size uint64
	for _, h := range st.GetHints() {
		count += h.GetCount()
		size += h.GetBytes()
	}
	if count == 0 {
		return "none"
	}
	return fmt.Sprintf("%s (%s)", display.CountText(count), display.SizeText(size))
}

// writeNodes writes the state and the load of nodes, in two tables.
func writeNodes(w io.Writer, v *view.Cluster) {
	state := display.NewTable("NODE", "STATE", "HEALTH", ">CPU", ">MEMORY", ">DISK", ">FREE", ">CLOCK", ">HINTS", ">AGE")
	load := display.NewTable("NODE", ">GET/S", ">P50", ">P99", ">PUT/S", ">P50", ">P99", ">SCAN/S", ">P50", ">P99", ">IN FLIGHT", ">BACKLOG", ">AGE")
	for _, n := range v.All() {
		st := n.Status
		if st == nil {
			state.Add(n.Name, "unknown", n.HealthText())
			load.Add(n.Name)
			continue
		}
		state.Add(n.Name, n.StateText(), n.HealthText(), CpuText(st), display.SizeText(st.GetMemoryBytes()), display.SizeText(st.GetDiskUsedBytes()),
			display.SizeText(st.GetDiskAvailableBytes()), clockText(st), hintsText(st), display.DurationText(n.Age))
		cells := []any{n.Name}
		for _, o := range []*adminv1.OperationStats{st.GetGet(), st.GetPut(), st.GetScan()} {
			cells = append(cells, display.RateText(o.GetPerSecond()), display.MicroText(o.GetP50Us()), display.MicroText(o.GetP99Us()))
		}
		load.Add(append(cells, st.GetRequestsInFlight(), st.GetWriteBacklog(), display.DurationText(n.Age))...)
	}
	state.Write(w)
	v.WriteReasons(w)
	fmt.Fprintln(w)
	load.Write(w)
}

// writeNode writes everything that is known about one node.
func writeNode(w io.Writer, v *view.Cluster, n *view.Node) {
	pairs := []string{
		"node", fmt.Sprintf("%s (#%d), %s, zone %s", n.Name, n.Incarnation, n.Role, n.Where()),
		"address", fmt.Sprintf("%s, admin %s", n.Address, n.AdminAddress),
		"health", n.HealthLine(),
	}
	if n.Gossip != "" {
		pairs = append(pairs, "gossip", n.Gossip)
	}
	pairs = append(pairs, "unreachable from", namesText(v.UnreachableBy(n.Incarnation)))
	pairs = append(pairs, heldBy(v, n)...)
	st := n.Status
	if st == nil {
		display.Fields(w, pairs...)
		fmt.Fprintln(w, "\nthe node has not reported its status yet")
		writeChecks(w, n.Checks)
		return
	}
	state := n.StateText()
	if st.GetReason() != "" {
		state += ": " + st.GetReason()
	}
	if text := view.FillingText(st); text != "" {
		pairs = append(pairs, "filling", text)
	}
	display.Fields(w, append(pairs,
		"state", state,
		"epoch", topology.EpochString(st.GetEpoch()),
		"version", fmt.Sprintf("%s, up %s", st.GetSoftware(), display.MillisText(st.GetUptimeMs())),
		"CPU", CpuText(st)+" of what it may use, mean of 60 s",
		"memory", display.SizeText(st.GetMemoryBytes()),
		"disk", fmt.Sprintf("%s used, %s free", display.SizeText(st.GetDiskUsedBytes()), display.SizeText(st.GetDiskAvailableBytes())),
		"clock", clockLine(st),
		"requests in flight", fmt.Sprint(st.GetRequestsInFlight()),
		"write backlog", display.Plural(int(st.GetWriteBacklog()), "record"),
		"cannot reach", namesText(topology.Convert(st.GetUnreachable(), v.Topology.NodeName)),
		"age of figures", display.DurationText(n.Age),
	)...)
	display.Paragraph(w, topology.Convert(n.Remarks(), func(text string) string { return n.Name + " " + text }))
	writeChecks(w, n.Checks)
	writeNodeTables(w, v.Topology, st)
}

func namesText(names []string) string { return cmp.Or(strings.Join(names, ", "), "none") }

// heldBy says how much of the ring a node has.
func heldBy(v *view.Cluster, n *view.Node) []string {
	name, text := "slots", fmt.Sprint(v.Slots[n.Incarnation])
	if n.Role == topology.Reporting {
		name, text = "copies", fmt.Sprint(view.CopiesOn(v.Topology, n.Incarnation))
	}
	if v.Drained(n.Incarnation) {
		text += ", drained: it is given no data until kvctl node drain --undo"
	}
	return []string{name, text}
}

// writeChecks writes the last checks of a node by the orchestrators, oldest first.
func writeChecks(w io.Writer, checks []*adminv1.HealthCheck) {
	tab := display.NewTable("CHECKED", ">TOOK", "PASSED", "REASON")
	for _, c := range checks {
		tab.Add(display.MillisText(c.GetAgeMs())+" ago", display.MillisText(c.GetTookMs()), display.YesNo(c.GetPassed()), c.GetWhat())
	}
	tab.WriteBelow(w)
}

func writeNodeTables(w io.Writer, t *topology.Topology, st *adminv1.NodeStatus) {
	ops := display.NewTable("OPERATION", ">PER SECOND", ">P50", ">P99", ">TOTAL", ">ERRORS")
	for _, o := range []struct {
		name string
		*adminv1.OperationStats
	}{{"get", st.GetGet()}, {"put", st.GetPut()}, {"scan", st.GetScan()}} {
		ops.Add(o.name, display.RateText(o.GetPerSecond()), display.MicroText(o.GetP50Us()), display.MicroText(o.GetP99Us()),
			display.CountText(o.GetTotal()), display.CountText(o.GetErrors()))
	}
	ops.WriteBelow(w)
	queues := display.NewTable("QUEUE", ">DEPTH", ">CAPACITY")
	for _, q := range st.GetQueues() {
		queues.Add(queueCells(q)...)
	}
	queues.WriteBelow(w)
	hints := display.NewTable("HINTS FOR", ">RECORDS", ">SIZE", ">OLDEST")
	for _, h := range st.GetHints() {
		hints.Add(t.NodeName(h.GetTarget()), display.CountText(h.GetCount()), display.SizeText(h.GetBytes()), ageText(st.GetSampledAtMs(), h.GetOldestMs()))
	}
	hints.WriteBelow(w)
}

// ageText is how long ago something was at a moment, both in milliseconds since 1970.
func ageText(nowMs, thenMs uint64) string {
	return display.MillisText(max(0, int64(nowMs)-int64(thenMs)))
}

// queueCells are a queue's name, depth and capacity. A queue whose name ends in _bytes counts bytes.
func queueCells(q *adminv1.QueueDepth) []any {
	text := display.CountText[uint64]
	name, ofBytes := strings.CutSuffix(q.GetName(), "_bytes")
	if ofBytes {
		text = display.SizeText[uint64]
	}
	cells := []any{strings.ReplaceAll(name, "_", " "), text(q.GetDepth())}
	if q.GetCapacity() > 0 {
		cells = append(cells, text(q.GetCapacity()))
	}
	return cells
}
