package records

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
)

func Scan(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var l terminal.ListFlags
	var reverse bool
	cmd := &cobra.Command{
		Use:   "scan [PREFIX]",
		Short: "List records in key order",
		Long: `Lists records in key order, one on each line: the key, a tab and the value. Keys and values that are
not printable are written as quoted strings, and long values are truncated on a terminal. With
PREFIX, only keys that begin with PREFIX are listed. A * in PREFIX is not a wildcard.

In a namespace of the kind redis or conditional, a scan reads a consistent snapshot, with whole
transactions. In a plain namespace, each key is read with a quorum at some time during the scan.
--timeout applies to each page, not to the whole scan. To copy records elsewhere, use kvctl export.

A scan within one partition (see kvctl namespace set --partition) asks only the replicas of that
partition.`,
		Example: `  kvctl scan
  kvctl scan user/ --limit 20
  kvctl scan --start m --end n --keys-only
  kvctl scan -n orders user/42/ --reverse --limit 10
  kvctl scan user/ -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				if cmd.Flags().Changed("prefix") {
					return terminal.Usagef("PREFIX is given twice: as the argument %s and with --prefix %s",
						parse.Quote(args[0]), parse.Quote(l.Prefix))
				}
				l.Prefix = args[0]
			}
			if l.End != "" && l.Start >= l.End {
				return terminal.Usagef("--end %s is not after --start %s, so there is no key between them", parse.Quote(l.End), parse.Quote(l.Start))
			}
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			r := client.Range{
				Prefix: []byte(l.Prefix), Start: []byte(l.Start), End: []byte(l.End), Limit: l.Limit, KeysOnly: l.KeysOnly,
			}
			options := f.Options()
			if reverse {
				options = append(options, client.Reverse())
			}
			n, err := terminal.PrintRecords(term, c.Scan(cmd.Context(), r, options...), l.KeysOnly)
			if n == 0 && err == nil && strings.HasSuffix(l.Prefix, "*") {
				term.Warn("no key begins with %s; a * has no special meaning, so leave it out to list all keys with the prefix",
					parse.Quote(l.Prefix))
			}
			return err
		},
	}
	f.AddNamespace(cmd)
	f.AddRead(cmd)
	f.AddSnapshots(cmd)
	l.AddBounds(cmd)
	l.AddLimit(cmd)
	cmd.Flags().BoolVar(&reverse, "reverse", false, "begin with the last key")
	return cmd
}
