package records

import (
	"context"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

func Incr(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	return f.AddChange(&cobra.Command{
		Use:   "incr KEY [NUMBER]",
		Short: "Increment a counter, and print the result",
		Long: `Adds NUMBER, or 1, to the value of a key and prints the result. The value must be a whole number of
at most 64 bits; a key without a value counts as 0. To subtract, put a negative number after --.
With --if-at-least or --if-at-most, the value must be within these bounds before the increment.
Otherwise nothing is written, and the exit code is 5.

No increment is lost or applied twice, even if nodes or connections fail. The namespace must be of
the kind redis or conditional (see kvctl namespace).`,
		Example: `  kvctl incr visits -n counters
  kvctl incr stock/17 -n shop --if-at-least 3 -- -3
  kvctl incr requests/alice -n limits --ttl 1m`,
		RunE: func(cmd *cobra.Command, args []string) error {
			by := int64(1)
			if len(args) == 2 {
				var err error
				if by, err = strconv.ParseInt(args[1], 10, 64); err != nil {
					return terminal.Usagef("NUMBER %q: want a whole number of at most 64 bits", args[1])
				}
			}
			return printNumber(cmd.Context(), term, cluster, f, func(ctx context.Context, c *client.Client) (client.Number, error) {
				return c.Increment(ctx, []byte(args[0]), by, f.Options()...)
			})
		},
	})
}

// printNumber changes a stored value and prints the result.
func printNumber(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *terminal.RecordFlags,
	change func(context.Context, *client.Client) (client.Number, error),
) error {
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	n, err := change(ctx, c)
	if err != nil {
		explainFailure(ctx, term, c, err)
		return err
	}
	doc := display.Object{"value", n.Value, "receipt", jsondoc.Receipt(n.Receipt)}
	if f.Trace {
		doc = append(doc, showTrace(ctx, term, c, n.Receipt, view.OfWrite)...)
	}
	return term.PrintLine(doc, "%d", n.Value)
}

func Append(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	return f.AddChange(&cobra.Command{
		Use:   "append KEY TEXT",
		Short: "Append a string to a value, and print the new length",
		Long: `Appends TEXT to the value of a key, and prints the new length of the value in bytes. A key without a
value gets TEXT as its value. The namespace must be of the kind redis or conditional (see kvctl
namespace).`,
		Example: `  kvctl append log/17 'shipped;' -n orders`,
		RunE: func(cmd *cobra.Command, args []string) error {
			return printNumber(cmd.Context(), term, cluster, f, func(ctx context.Context, c *client.Client) (client.Number, error) {
				return c.Append(ctx, []byte(args[0]), []byte(args[1]), f.Options()...)
			})
		},
	})
}
