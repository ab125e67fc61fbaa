package settings

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/events"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the namespaces, with their kinds and sizes", Example: "  kvctl namespace ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			sizes, err := connect.NamespaceSizes(cmd.Context(), cluster, t)
			if err != nil && !kverror.AsError(err).Refused() { // sizes are for those who may operate the cluster
				term.Warn("the sizes are not available: %s", err)
			}
			docs := view.NamespaceDocs(t)
			for i, ns := range t.Namespaces {
				if docs[i] = append(docs[i], "database_0", ns.Name == t.Database0()); sizes != nil {
					docs[i] = append(docs[i], "size_bytes", sizes[ns.ID].Bytes)
				}
			}
			return term.Print(docs, func(w io.Writer) { view.WriteNamespaces(w, t, len(t.Namespaces), sizes) })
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
			doc := append(view.NamespaceDocIn(t, ns), "history", topology.Convert(changes, display.ChangeDoc))
			return term.Print(doc, func(w io.Writer) {
				display.Fields(w, namespaceFields(ns, view.GrowthNote(t, ns))...)
				events.WriteHistory(w, changes)
			})
		},
	}
}

// namespaceFields are a namespace's settings, for fields. growth is its view.GrowthNote, if that is known.
func namespaceFields(ns *topology.Namespace, growth string) []string {
	replicas := display.Plural(ns.N, "replica") + " of each key"
	if growth != "" {
		replicas += "; " + growth
	}
	if ns.AlsoN > 0 && ns.AlsoN != ns.N {
		replicas += fmt.Sprintf("; N is changing, and writes also need the quorums of N=%d", ns.AlsoN)
	}
	writes := display.QuorumText(ns.W, ns.N) + " must have a write before it is acknowledged"
	if !ns.AlsoW.IsZero() {
		writes += fmt.Sprintf("; W and R are changing, and writes also need W=%s", display.QuorumText(ns.AlsoW, ns.N))
	}
	out := []string{
		"name", ns.Name,
		"kind", ns.KindText(),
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
	if ns.Standby.Role != topology.Unpaired {
		out = append(out, "role", fmt.Sprintf("%s, paired with cluster %s (see kvctl standby ls)", ns.Standby.Role, ns.Standby.Peer))
	}
	if ns.Conditional {
		out = append(out, "conditional", "yes: a write can depend on what is stored (kvctl put --if-absent, kvctl incr)")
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
