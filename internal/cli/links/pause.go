package links

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func Pause(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return steer(term, cluster, "paused", func(ids []uint64) *adminv1.ChangeLinksRequest { return &adminv1.ChangeLinksRequest{Pause: ids} }, &cobra.Command{
		Use:   "pause LINK...",
		Short: "Pause links in both directions",
		Long: `Pauses links in both directions, as if the network between the clusters were cut. Both clusters
still accept writes. Deleted records stay on their disks during the pause. If the pause lasts longer
than the setting max_link_age, the link stops, and needs kvctl link reset.`,
		Example: "  kvctl link pause us",
	})
}

func Resume(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return steer(term, cluster, "resumed", func(ids []uint64) *adminv1.ChangeLinksRequest { return &adminv1.ChangeLinksRequest{Resume: ids} }, &cobra.Command{
		Use:     "resume LINK...",
		Short:   "Resume links that were paused in this cluster",
		Example: "  kvctl link resume us",
	})
}

func steer(term *terminal.Terminal, cluster *connect.Connection, done string, request func([]uint64) *adminv1.ChangeLinksRequest, cmd *cobra.Command) *cobra.Command {
	var namespaces []string
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		own, err := ownSide(cmd.Context(), cluster)
		if err != nil {
			return err
		}
		links, err := own.find(distinct(args), distinct(namespaces))
		if err != nil {
			return err
		}
		if _, err := cluster.Leader().ChangeLinks(cmd.Context(), request(ids(links))); err != nil {
			return err
		}
		return printDone(term, done, links)
	}
	return addNamespaces(cmd, &namespaces, ofAllNamespaces)
}

func printDone(term *terminal.Terminal, done string, links []topology.Link) error {
	docs := topology.Convert(links, func(l topology.Link) display.Object { return display.Object{"link", l.Name, "namespace", l.Namespace} })
	return term.Print(docs, func(w io.Writer) {
		for _, l := range links {
			fmt.Fprintf(w, "%s link %s of namespace %s\n", done, l.Name, l.Namespace)
		}
	})
}
