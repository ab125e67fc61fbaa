package records

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

func Append(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	return f.AddChange(&cobra.Command{
		Use:   "append KEY TEXT",
		Short: "Add text to the end of a value, and print its length",
		Long: `Adds TEXT to the end of the value of a key and prints how many bytes the value has then. A key
without a value gets TEXT as its value. This needs a namespace that was created with --conditional.`,
		Example: `  kvctl append log/17 'shipped;' -n orders`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return printNumber(cmd.Context(), term, cluster, f, func(ctx context.Context, c *client.Client) (client.Number, error) {
				return c.Append(ctx, []byte(args[0]), []byte(args[1]), f.Options()...)
			})
		},
	})
}
