package settings

import (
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
			doc := view.NamespaceDocIn(t, ns)
			shards, shardDocs := view.Shards(t, ns)
			if ns.IsSharded() {
				doc = append(doc, "shards", shardDocs)
			}
			doc = append(doc, "history", topology.Convert(changes, display.ChangeDoc))
			return term.Print(doc, func(w io.Writer) {
				display.Fields(w, view.NamespaceFields(ns, view.GrowthNote(t, ns))...)
				shards.WriteBelow(w)
				events.WriteHistory(w, changes)
			})
		},
	}
}
