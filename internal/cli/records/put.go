// Package records has the commands that read and write records, with the client library.
package records

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

func Put(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var from valueFlags
	cmd := &cobra.Command{
		Use:     "put KEY [VALUE]",
		Aliases: []string{"set"},
		Short:   "Store a value under a key",
		Long: `Stores a value under a key. VALUE is the string to store. - stands for the content of stdin, and
@FILE for the content of a file, which must exist. Without VALUE, the command also reads stdin,
unless stdin is a terminal. To store a string that begins with @, or arbitrary strings from a
script, use --value, or put the string after --. There, - and @ have no special meaning.

A key has 1 B to 4 KiB. A value has from 0 B up to the limit of the cluster (see kvctl config show).
The output shows the version that was written, and how many of the key's N replicas had the write
when it was acknowledged. The other replicas receive it in the background.

With one of the flags that begin with --if, the write is conditional. Only --if-at-least and
--if-at-most can be combined. If the condition is not met, nothing is written, and the exit code is
5. Conditions need a namespace of the kind redis or conditional (see kvctl namespace).`,
		Example: `  kvctl put greeting hello
  kvctl put photo @photo.jpg -w all
  pg_dump shop | gzip | kvctl put backup -
  kvctl put handle --value @zoe
  kvctl put session token --ttl 30m
  kvctl put greeting hello -n wide -w 40% --trace
  kvctl put name/zoe 4711 -n accounts --if-absent
  kvctl put order/17 paid -n shop --if-equals open`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 2 && slices.Contains([]string{"ex", "px", "exat", "pxat"}, strings.ToLower(args[2])) {
				return fmt.Errorf("unexpected argument %s: for a record that expires, use --ttl 60s", parse.Quote(args[2]))
			}
			if len(args) > 2 {
				return fmt.Errorf("unexpected argument %s: a VALUE with spaces needs quotes, as in kvctl put greeting 'hello world'",
					parse.Quote(args[2]))
			}
			return terminal.ArgsOf(cmd.Use)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := habits.CheckSetting(cmd, term, args); err != nil {
				return err
			}
			value, err := from.value(term, cmd, args)
			if err != nil {
				return err
			}
			return printWrite(cmd.Context(), term, cluster, f, func(ctx context.Context, c *client.Client) (client.Receipt, error) {
				return c.Put(ctx, []byte(args[0]), value, f.Options()...)
			})
		},
	}
	f.AddNamespace(cmd)
	f.AddWrite(cmd)
	f.AddTrace(cmd)
	f.AddCondition(cmd)
	cmd.Flags().StringVarP(&from.file, "file", "f", "", "file that contains the value; - for stdin")
	cmd.Flags().StringVar(&from.text, "value", "", "the value, even if it is - or begins with @")
	cmd.Flags().Var(terminal.TTLFlag(&f.TTL), "ttl", "time to live, 1ms or more: 500ms, 30m, 12h, 7d, or never (default: the namespace's TTL)")
	return cmd
}

// printWrite writes something and prints the receipt.
func printWrite(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *terminal.RecordFlags,
	write func(context.Context, *client.Client) (client.Receipt, error),
) error {
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	receipt, err := write(ctx, c)
	if err != nil {
		explainFailure(ctx, term, c, err)
		return err
	}
	if !f.Trace || term.Format == terminal.OutputTable {
		// With --trace people see the receipt before slow replicas are waited for.
		err := term.PrintLine(jsondoc.Receipt(receipt), "version %s  %d of %s acknowledged, %d needed  coordinator %s",
			receipt.Version, receipt.Acknowledged, display.Plural(receipt.N, "replica"), receipt.Needed, receipt.Coordinator)
		if err != nil || !f.Trace {
			return err
		}
	}
	t := fetchTimeline(ctx, term, c, receipt, view.OfWrite)
	return term.Print(append(jsondoc.Receipt(receipt), t.Doc()...), t.Write)
}
