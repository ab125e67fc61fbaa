package settings

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func CapacityStatus(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "status", Short: "Show the load of the nodes, and the rules for their number",
		Long:    "Shows the rules for the number of nodes, the load of each node, and nodes that are being launched.",
		Example: "  kvctl capacity status\n  kvctl capacity status -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			v, err := viewCapacity(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			return term.Print(v.Doc, v.WriteStatus)
		},
	}
}

func viewCapacity(ctx context.Context, cluster *connect.Connection) (*view.Capacity, error) {
	t, err := cluster.Topology(ctx)
	if err != nil {
		return nil, err
	}
	resp, err := cluster.Leader().GetCapacity(ctx, &adminv1.GetCapacityRequest{})
	if err != nil {
		return nil, err
	}
	return view.CapacityOf(t, resp), nil
}
