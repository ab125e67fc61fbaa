package records

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/console/view"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
)

func Get(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	cmd := &cobra.Command{
		Use:   "get KEY...",
		Short: "Read the value of a key, or of several",
		Long: `Reads the value of a key and writes it to stdout unchanged. Only on a terminal a newline follows.
With --trace, the timeline goes to stderr. The exit code is 3 if the key has no value.

With several keys, each record has a line with its key, a tab and its value, as in kvctl scan.

With --replica, a node's own copy is read, without quorum or repair: this shows what the replica
really has. A node is named by its name, or by its incarnation as #17.`,
		Example: `  kvctl get greeting
  kvctl get photo > photo.jpg
  kvctl get user/ann user/bob
  kvctl get greeting -r all --read-repair blocking --trace
  kvctl get greeting --replica node2`,
		RunE: func(cmd *cobra.Command, args []string) error {
			for _, other := range []string{"r", "read-repair", "trace"} {
				if f.Replica != "" && cmd.Flags().Changed(other) {
					return terminal.Usagef("--replica cannot be combined with --%s: a node's own copy is read without a quorum", other)
				}
			}
			if f.Replica == "" && cmd.Flags().Changed("replica") {
				return terminal.Usagef("--replica is empty: name a node, or leave the flag out")
			}
			if f.Trace && len(args) > 1 {
				return terminal.Usagef("--trace shows the timeline of one KEY, and there are %d", len(args))
			}
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			if len(args) > 1 {
				return printValues(cmd, term, c, f, args)
			}
			return printValue(cmd.Context(), term, c, f, []byte(args[0]))
		},
	}
	f.AddNamespace(cmd)
	f.AddRead(cmd)
	f.AddTrace(cmd)
	cmd.Flags().StringVar(&f.Replica, "replica", "", "node whose own copy is read: NAME or #INCARNATION")
	return cmd
}

func printValue(ctx context.Context, term *terminal.Terminal, c *client.Client, f *terminal.RecordFlags, key []byte) error {
	v, err := c.Get(ctx, key, f.Options()...)
	missing := errors.Is(err, client.ErrNotFound)
	if err != nil && !missing {
		explainFailure(ctx, term, c, err)
		return err
	}
	if !missing && term.Format == terminal.OutputTable {
		if err := writeValue(term, v.Value); err != nil {
			return err
		}
	}
	doc := jsondoc.Value(key, v)
	if f.Trace {
		doc = append(doc, showTrace(ctx, term, c, v.Receipt, view.OfRead)...)
	}
	if missing {
		what := "key"
		if f.Replica != "" {
			what = "record on node " + f.Replica + " of key"
		}
		err := display.MissingError{What: what, Name: string(key), Details: map[string]string{"namespace": f.Namespace}}
		if h := habits.Known[string(key)]; strings.HasSuffix(h.Instead, " ls") { // kubectl get nodes
			return fmt.Errorf("%w: %s, type `%s`", err, h.Purpose, h.Command(nil))
		}
		return err
	}
	if term.Format == terminal.OutputTable {
		return nil
	}
	return term.Print(doc, nil)
}

// writeValue writes a value unchanged.
func writeValue(term *terminal.Terminal, value []byte) error {
	_, err := term.Stdout.Write(value)
	if err == nil && term.StdoutIsTerminal {
		_, err = io.WriteString(term.Stdout, "\n")
	}
	return terminal.WriteError(err)
}
