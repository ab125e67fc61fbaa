package settings

import (
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceSwap(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "swap NAME OTHER",
		Short: "Have two namespaces change places",
		Long: `Exchanges the names of two namespaces, in one epoch: who reads and writes NAME then uses the records
and settings of OTHER. The rights of users stay with the names. Do it again to go back.`,
		Example: `  kvctl namespace swap orders orders-restored`,
		RunE: func(cmd *cobra.Command, args []string) error {
			resp, err := cluster.Leader().RenameNamespace(cmd.Context(), &adminv1.RenameNamespaceRequest{Name: args[0], To: args[1], Swap: true})
			if err != nil {
				return err
			}
			epoch := resp.GetEpoch()
			return term.PrintLine(display.Object{"names", args, "epoch", epoch},
				"%s and %s have changed places in epoch %s", args[0], args[1], topology.EpochString(epoch))
		},
	}
}
