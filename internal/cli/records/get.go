package records

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

func Get(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	cmd := &cobra.Command{
		Use:   "get KEY...",
		Short: "Read the value of a key, or of several",
		Long: `Reads the value of a key and writes it to stdout unchanged. On a terminal, control characters are
escaped, and a newline follows. The exit code is 3 if the key has no value. With --trace, the
timeline of the request goes to stderr.

With several keys, each record is printed on one line: its key, a tab and its value, as in kvctl
scan. If a single key holds a Redis collection, each member is printed on one line.

--replica reads one node's own copy, without a quorum and without read repair. This shows what the
replica really stores. Identify the node by its name, or by its incarnation, such as #17.`,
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
	f.AddSnapshot(cmd)
	f.AddTrace(cmd)
	cmd.Flags().StringVar(&f.Replica, "replica", "", "node whose own copy is read: NAME or #INCARNATION")
	return cmd
}

func printValue(ctx context.Context, term *terminal.Terminal, c *client.Client, f *terminal.RecordFlags, key []byte) error {
	v, err := c.Get(ctx, key, f.Options()...)
	if dump.IsWrongType(err) && f.Replica == "" {
		return printMembers(ctx, term, c, f.Namespace, key, f.Snapshot)
	}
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

// printMembers writes a collection: a line for each member, or a document for each piece, which kvctl import reads.
func printMembers(ctx context.Context, term *terminal.Terminal, c *client.Client, namespace string, name []byte, at client.Snapshot) error {
	key, err := dump.Open(ctx, c, namespace, name, at)
	if err != nil {
		return err
	}
	v, err := c.Get(ctx, name, client.Namespace(namespace), client.At(at), clientopt.Raw())
	if err != nil {
		return err
	}
	for row, err := range key.Rows(true) {
		if err == nil {
			doc := append(jsondoc.Bytes("key", name), "continued,omitempty", row.Offset > 0, "offset,omitempty", row.Offset, "more,omitempty", row.More,
				"type", key.Type, "members", row.Members, "expires_at", jsondoc.Expiry(v.ExpiresAt))
			err = term.Print(doc, func(w io.Writer) { io.WriteString(w, dump.Lines(row.Members)) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// writeValue writes a value unchanged.
func writeValue(term *terminal.Terminal, value []byte) error {
	_, err := term.Stdout.Write(value)
	if err == nil && term.StdoutIsTerminal {
		_, err = io.WriteString(term.Stdout, "\n")
	}
	return terminal.WriteError(err)
}

// printValues writes the records of several keys, as kvctl scan does. The error names the keys that have no value.
func printValues(cmd *cobra.Command, term *terminal.Terminal, c *client.Client, f *terminal.RecordFlags, keys []string) error {
	var missing []string
	n, err := terminal.PrintRecords(term, valuesOf(cmd.Context(), c, f, keys, &missing), false)
	if err != nil || len(missing) == 0 {
		return err
	}
	last := len(missing) - 1
	for _, key := range missing[:last] {
		term.Warn("there is no key %s", display.Quoted([]byte(key)))
	}
	none := display.MissingError{What: "key", Name: missing[last], Details: map[string]string{"namespace": f.Namespace}}
	if kind, command := habits.VerbFirst(cmd.Root(), "get", keys[0], keys[1:]); kind != "" && n == 0 { // kubectl get node node1
		return fmt.Errorf("%w: to see the %s, type `%s`", none, kind, command)
	}
	return none
}

// valuesOf reads keys one after the other, and adds those without a value to missing.
func valuesOf(ctx context.Context, c *client.Client, f *terminal.RecordFlags, keys []string, missing *[]string) iter.Seq2[client.Record, error] {
	return func(yield func(client.Record, error) bool) {
		for _, key := range keys {
			v, err := c.Get(ctx, []byte(key), f.Options()...)
			kind := ""
			if dump.IsWrongType(err) {
				v, err = c.Get(ctx, []byte(key), append(f.Options(), clientopt.Raw())...)
				kind, v.Value = partition.TypeOf(v.Value), partition.Shown(v.Value)
			}
			if errors.Is(err, client.ErrNotFound) {
				*missing = append(*missing, key)
				continue
			}
			if !yield(client.Record{Key: []byte(key), Value: v.Value, Version: v.Receipt.Version, ExpiresAt: v.ExpiresAt, Type: kind}, err) || err != nil {
				return
			}
		}
	}
}
