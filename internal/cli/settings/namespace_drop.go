package settings

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceDrop(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return term.AddYes(&cobra.Command{
		Use:   "drop NAME",
		Short: "Delete a namespace with all its records",
		Long: `Deletes a namespace with all its records. This cannot be undone. On a terminal the command asks
first; elsewhere --yes is required. The namespace default cannot be dropped.`,
		Example: `  kvctl namespace drop orders --yes`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if !term.Yes {
				if err := confirmDrop(term, args[0]); err != nil {
					return err
				}
			}
			resp, err := cluster.Leader().DropNamespace(cmd.Context(), &adminv1.DropNamespaceRequest{Name: args[0]})
			if err != nil {
				return err
			}
			epoch := resp.GetEpoch()
			return term.PrintLine(display.Object{"name", args[0], "epoch", epoch}, "dropped namespace %s in epoch %s", args[0], topology.EpochString(epoch))
		},
	})
}

// confirmDrop has a person type the name of a namespace before it is dropped.
func confirmDrop(term *terminal.Terminal, name string) error {
	if !term.CanAsk() {
		return terminal.Usagef("--yes is missing: without a terminal nobody can be asked, and namespace %s was not dropped", name)
	}
	typed, err := term.Ask(fmt.Sprintf("This deletes namespace %s with all its records, and cannot be undone. "+
		"To confirm, type the name of the namespace: ", name))
	if err == nil && typed != name {
		err = fmt.Errorf("%q is not %q", typed, name)
	}
	if err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	return nil
}
