package settings

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/events"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/console/view"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the namespaces", Example: "  kvctl namespace ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			return term.Print(view.NamespaceDocs(t), func(w io.Writer) { view.WriteNamespaces(w, t.Namespaces) })
		},
	}
}

func NamespaceShow(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "show NAME", Short: "Show the settings of a namespace, and how they changed", Example: "  kvctl namespace show orders",
		RunE: func(cmd *cobra.Command, args []string) error {
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			ns, err := connect.NamespaceOf(t, args[0])
			if err != nil {
				return err
			}
			changes := events.HistoryOrWarning(cmd.Context(), term, cluster, &adminv1.ListChangesRequest{Subject: "namespace", Name: args[0]})
			doc := append(view.NamespaceDoc(ns), "history", display.Convert(changes, display.ChangeDoc))
			return term.Print(doc, func(w io.Writer) {
				display.Fields(w, namespaceFields(ns)...)
				events.WriteHistory(w, changes)
			})
		},
	}
}

// namespaceFields are a namespace's settings, for fields.
func namespaceFields(ns *topology.Namespace) []string {
	replicas := display.Plural(ns.N, "replica") + " of each key"
	if ns.AlsoN > 0 && ns.AlsoN != ns.N {
		replicas += fmt.Sprintf("; N is changing, and writes also need the quorums of N=%d", ns.AlsoN)
	}
	writes := display.QuorumText(ns.W, ns.N) + " must have a write before it is acknowledged"
	if !ns.AlsoW.IsZero() {
		writes += fmt.Sprintf("; W and R are changing, and writes also need W=%s", display.QuorumText(ns.AlsoW, ns.N))
	}
	out := []string{
		"name", ns.Name,
		"N", replicas,
		"W", writes,
		"R", display.QuorumText(ns.R, ns.N) + " must answer a read",
		"reads are", view.ReadsText(ns),
		"read repair", fmt.Sprintf("%s, chance %s", ns.ReadRepair, view.ChanceText(ns.RepairChance)),
		"hints", display.OnOff(ns.Hints),
		"TTL", view.TTLText(ns.TTL),
		"reporting", ns.Reporting.String(),
		"audit", ns.Audit.String(),
		"feed", feedText(ns.Feed),
		"changed in epoch", topology.EpochString(ns.ChangedEpoch),
	}
	if ns.Partition.Groups() {
		out = append(out, "partition", fmt.Sprintf("%s (%s)", ns.Partition, ns.Partition.Describe()))
	}
	if ns.ReadOnly {
		out = append(out, "read-only", "yes: writes are refused")
	}
	if ns.Conditional {
		out = append(out, "conditional", "yes: a write can depend on what is stored (kvctl put --if-absent, kvctl incr)")
		out = append(out, "one round trip", display.OnOff(ns.OneRoundTrip))
	}
	if ns.ProposerRegion != "" {
		out = append(out, "proposer region", ns.ProposerRegion)
	}
	if ns.Limits.MaxBytes > 0 {
		out = append(out, "size limit", ns.Limits.SizeText())
	}
	if ns.Limits.MaxRatePerNode > 0 {
		out = append(out, "rate limit", ns.Limits.RateText())
	}
	return out
}

func feedText(f topology.Feed) string {
	switch {
	case !f.On():
		return "off"
	case f.KeysOnly:
		return "changes are kept for " + display.DurationText(f.Keep) + ", without their values"
	}
	return "changes are kept for " + display.DurationText(f.Keep) + ", with their values"
}
