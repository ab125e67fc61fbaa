package nodes

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/events"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func ReportingStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show which copies are in sync, and how far others are behind",
		Long: `Shows, for each namespace and reporting node, how many copies of vnodes are in which state:

  filling    is being filled for the first time
  behind     gets all writes, but no write waits for it
  joining    writes wait for it, while it is compared to older writes
  in sync    has all acknowledged writes
  evicting   was told to stop answering; writes stop waiting for it when its lease ends

BEHIND is the replication lag: all copies on the node have every write that was acknowledged longer
ago than that. LEASE is how long the node may answer from copies that are in sync without contact to
the orchestrators. The recent changes are listed below.`,
		Example: `  kvctl reporting status
  kvctl reporting status -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error { return showCopies(cmd.Context(), term, cluster) },
	}
}

// reportingHistory is how many changes are listed.
const reportingHistory = 15

func showCopies(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection) error {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return err
	}
	changes := events.HistoryOrWarning(ctx, term, cluster, &adminv1.ListChangesRequest{Subject: "reporting", Limit: reportingHistory})
	tab := display.NewTable("NAMESPACE", "POLICY", "NODE", ">IN SYNC", ">OTHERS", ">BEHIND", ">LEASE", "STATE")
	copies, waits := []display.Object{}, []string{}
	for i := range v.Topology.Namespaces {
		for _, n := range v.All() {
			if doc, reasons := describeCopies(v.Topology, &v.Topology.Namespaces[i], n, tab); doc != nil {
				copies, waits = append(copies, doc), append(waits, reasons...)
			}
		}
	}
	drained := v.NamesOf(v.IsDrainedReporting)
	doc := display.Object{"copies", copies, "drained", drained, "history", topology.Convert(changes, display.ChangeDoc)}
	return term.Print(doc, func(w io.Writer) {
		if len(copies) == 0 {
			fmt.Fprintln(w, whyNoCopies(v))
		} else {
			tab.Write(w)
		}
		for _, text := range waits {
			fmt.Fprintf(w, "\n%s\n", text)
		}
		for _, name := range drained {
			fmt.Fprintf(w, "\n%s is drained; to give it copies again: kvctl node drain %s --undo\n", name, name)
		}
		events.WriteHistory(w, changes)
	})
}

// describeCopies returns what a node has of a namespace as a document, and adds it to a table. waits says what copies that
// are not in sync wait for. The document is nil if the node has no copy.
func describeCopies(t *topology.Topology, ns *topology.Namespace, n *view.Node, tab *display.Table) (doc display.Object, waits []string) {
	progress := map[uint32]*adminv1.CopyProgress{}
	for _, p := range n.Status.GetCopies() {
		if p.GetNamespaceId() == ns.ID {
			progress[p.GetVnode()] = p
		}
	}
	count, others, waitsFor := map[string]int{}, 0, []string{} // copies by state, and those not in sync
	now, since := time.Now(), uint64(0)
	oldest := now.UnixMilli()
	for v := range t.Vnodes {
		c, ok := t.Copy(v, ns.ID, n.Incarnation)
		if !ok {
			continue
		}
		count[c.State.String()]++
		if c.State == topology.InSync {
			continue
		}
		others++
		if since == 0 || c.Since < since {
			since = c.Since
		}
		p := progress[v]
		oldest = min(oldest, int64(p.GetCompleteAtMs()))
		if why := p.GetWaitsFor(); why != "" && !slices.Contains(waitsFor, why) && len(waitsFor) < 3 {
			waitsFor = append(waitsFor, why)
			waits = append(waits, fmt.Sprintf("%s on %s waits: %s", ns.Name, n.Name, why))
		}
	}
	if len(count) == 0 {
		return nil, nil
	}
	behind, lease, state := "-", "none", ""
	var completeAt *string // the moment up to which every copy has all acknowledged writes, null if all are in sync
	switch {
	case others == 0:
	case oldest > 0:
		completeAt, behind = new(display.TimeDoc(oldest)), display.DurationText(max(0, now.Sub(time.UnixMilli(oldest))).Round(100*time.Millisecond))
	default:
		behind = "unknown"
	}
	if n.Status.GetLeaseMs() > 0 {
		lease = display.MillisText(n.Status.GetLeaseMs())
	}
	for _, s := range slices.Sorted(maps.Keys(count)) { // the one that most copies have
		if count[s] > count[state] {
			state = s
		}
	}
	if !n.Healthy() {
		state += ", unhealthy"
	}
	tab.Add(ns.Name, ns.Reporting.Policy, n.Name, count[topology.InSync.String()], others, behind, lease, state)
	return display.Object{
		"namespace", ns.Name, "policy", ns.Reporting.Policy.String(), "node", n.Name, "healthy", n.Healthy(), "copies", count,
		"in_sync", others == 0, "lease_ms", n.Status.GetLeaseMs(), "complete_at", completeAt,
		"since_epoch", since, // the earliest one since which a copy is not in sync
		"waits_for", waitsFor,
	}, waits
}

// whyNoCopies says why no reporting node has a copy.
func whyNoCopies(v *view.Cluster) string {
	nodes := len(v.Pick(func(n *view.Node) bool { return n.Role == topology.Reporting }))
	wanted := 0
	for _, ns := range v.Topology.Namespaces {
		if ns.Reporting.Copies > 0 {
			wanted++
		}
	}
	switch {
	case wanted == 0:
		return "no namespace has copies for reports; create them with: kvctl namespace set NAME --reporting degrade"
	case nodes == 0:
		return fmt.Sprintf("there is no reporting node for the copies of %s: start one with kvnode --role reporting",
			display.Plural(wanted, "namespace"))
	case nodes == len(v.Pick(v.IsDrainedReporting)):
		return fmt.Sprintf("every reporting node is drained, so %s wait for their copies", display.Plural(wanted, "namespace"))
	}
	return "the first copies have not been started yet"
}
