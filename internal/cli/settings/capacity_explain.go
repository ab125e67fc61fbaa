package settings

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/events"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func CapacityExplain(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "explain", Short: "Say how many nodes are wanted, and why",
		Long: `Says how many nodes the orchestrators want, which load is the reason, and what delays the launch or
the end of nodes.`,
		Example: "  kvctl capacity explain\n  kvctl capacity explain -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := viewCapacity(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			return term.Print(v.Doc, v.WriteExplanation)
		},
	}
}

func CapacityHistory(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var limit int
	cmd := &cobra.Command{
		Use: "history", Short: "Show decisions on the number of nodes, and their results",
		Long: `Shows decisions on the number of nodes, replacements of dead nodes, what the provisioner was asked
to do and its results, and rebalancing, oldest first. kvctl events shows them among all other
events.`,
		Example: "  kvctl capacity history\n  kvctl capacity history --limit 0 -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := events.CheckLimit(limit); err != nil {
				return err
			}
			all, err := events.History(cmd.Context(), cluster, &adminv1.ListChangesRequest{})
			if err != nil {
				return err
			}
			all = slices.DeleteFunc(all, func(c *topologyv1.Change) bool { return !view.AboutCapacity(c) })
			return events.PrintEvents(term, view.Newest(all, limit))
		},
	}
	cmd.Flags().IntVar(&limit, "limit", 50, events.LimitWords)
	return cmd
}
