package records

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// delFlags say which records del deletes, unless it is given keys.
type delFlags struct {
	terminal.RecordFlags
	prefix   string
	all, yes bool
}

func Del(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &delFlags{}
	cmd := &cobra.Command{
		Use:     "del KEY...",
		Aliases: []string{"delete", "rm", "remove"},
		Short:   "Delete keys, or all keys with a prefix",
		Long: `Deletes keys. Deleting a key that does not exist succeeds as well. Several keys are deleted
independently: if one of them fails, the others are still deleted.

--prefix deletes all records whose keys begin with the prefix, and --all deletes every record of the
namespace. The command first counts the records and asks for confirmation. --yes skips both steps,
and is required without a terminal. Records that are written during the deletion may or may not be
deleted. After an error or Ctrl-C, run the same command again to delete the rest.

To delete a namespace with its settings, use kvctl namespace drop. If the arguments might not be
meant as keys, as in kvctl delete namespace orders, the command asks first. Without a terminal, it
refuses these arguments if such a namespace exists. Arguments after -- are always keys.`,
		Example: `  kvctl del greeting
  kvctl del greeting -w all --trace
  kvctl del user/1 user/2 user/3
  kvctl del --prefix session/ --yes
  kvctl del -- user alice
  kvctl del greeting -n accounts --if-version 1767225600000.3@2`,
		Args: func(cmd *cobra.Command, args []string) error {
			prefix := cmd.Flags().Changed("prefix")
			switch {
			case prefix && f.all:
				return errors.New("--prefix cannot be combined with --all")
			case (prefix || f.all) && len(args) > 0:
				return errors.New("KEY cannot be combined with --prefix or --all")
			case prefix && f.prefix == "":
				return errors.New("--prefix is empty: to delete every record of the namespace, use --all")
			case !prefix && !f.all && len(args) == 0:
				return fmt.Errorf("KEY is missing: usage: %s", cmd.UseLine())
			case f.Trace && len(args) != 1:
				return errors.New("--trace shows a single request: give one KEY")
			case f.Condition != (terminal.ConditionFlags{}) && len(args) != 1:
				return errors.New("a condition is for a single key: give one KEY")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := habits.CheckKeys(cmd, term, cluster, args); err != nil {
				return err
			}
			switch len(args) {
			case 0:
				return deleteRange(cmd.Context(), term, cluster, f)
			case 1:
				return printWrite(cmd.Context(), term, cluster, &f.RecordFlags, func(ctx context.Context, c *client.Client) (client.Receipt, error) {
					return c.Delete(ctx, []byte(args[0]), f.Options()...)
				})
			}
			return deleteKeys(cmd.Context(), term, cluster, f, args)
		},
	}
	f.AddNamespace(cmd)
	f.AddWrite(cmd)
	f.AddTrace(cmd)
	f.AddCondition(cmd)
	cmd.Flags().StringVar(&f.prefix, "prefix", "", "delete all records whose keys begin with this")
	cmd.Flags().BoolVar(&f.all, "all", false, "delete every record of the namespace")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "with --prefix or --all: do not count the records or ask for confirmation")
	return cmd
}

// deletionsAtOnce is how many keys are deleted in parallel.
const deletionsAtOnce = 32

// deleteKeys deletes several keys independently.
func deleteKeys(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *delFlags, keys []string) error {
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	failed := make([]error, len(keys))
	var requests errgroup.Group
	requests.SetLimit(deletionsAtOnce)
	for i, key := range keys {
		requests.Go(func() error {
			_, failed[i] = c.Delete(ctx, []byte(key), f.Options()...)
			return nil
		})
	}
	_ = requests.Wait() // the errors are in failed
	deleted, failures, code := 0, []display.Object{}, terminal.ExitOK
	for i, err := range failed {
		if err == nil {
			deleted++
			continue
		}
		if code == terminal.ExitOK {
			code = terminal.ExitCode(err)
		}
		failures = append(failures, append(jsondoc.Bytes("key", []byte(keys[i])), "error", terminal.Describe(err)))
		if term.Format == terminal.OutputTable {
			term.Warn("key %s was not deleted: %s", display.Shortened([]byte(keys[i]), terminal.ShownValueBytes), err)
		}
	}
	doc := display.Object{"deleted", deleted, "failed", failures} // or may have been deleted
	if err := term.PrintLine(doc, "%d of %s now have no value", deleted, display.Plural(len(keys), "key")); err != nil {
		return err
	}
	if code != terminal.ExitOK {
		return terminal.ExitCodeError(code)
	}
	return nil
}

// deleteRange deletes all records with a prefix, or of a namespace.
func deleteRange(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *delFlags) error {
	if !f.yes && !term.CanAsk() {
		return terminal.Usagef("--yes is missing: without a terminal nobody can be asked, and nothing was deleted")
	}
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	total := 0
	if !f.yes {
		if total, err = countRange(ctx, term, c, f); err != nil {
			return err
		}
		if total > 0 {
			question := fmt.Sprintf("Do you want to delete everything in namespace %s, %s? This cannot be undone.",
				f.Namespace, display.Plural(total, "record"))
			if !f.all {
				question = fmt.Sprintf("Do you want to delete the %s whose keys begin with %s from namespace %s? This cannot be undone.",
					display.Plural(total, "record"), parse.Quote(f.prefix), f.Namespace)
			}
			if err := term.Confirm(question); err != nil {
				return err
			}
		}
	}
	p := terminal.StartProgress(term.Stderr, term.StderrIsTerminal, "deleting", int64(total))
	deleted, err := c.DeleteRange(ctx, client.Deletion{Prefix: []byte(f.prefix), All: f.all, Progress: func(deleted int) {
		p.Rows.Store(int64(deleted))
		p.Bytes.Store(int64(deleted)) // the total is a number of records as well
	}}, f.Options()...)
	p.End()
	if err != nil && deleted > 0 {
		err = fmt.Errorf("%w; the same command deletes the rest", err)
	}
	if err != nil {
		return err
	}
	return term.PrintLine(display.Object{"deleted", deleted}, "deleted %s", display.Plural(deleted, "record"))
}

// countRange counts the records that deleteRange would delete.
func countRange(ctx context.Context, term *terminal.Terminal, c *client.Client, f *delFlags) (n int, err error) {
	p := terminal.StartProgress(term.Stderr, term.StderrIsTerminal, "counting", 0)
	defer p.End()
	for _, err := range c.Scan(ctx, client.Range{Prefix: []byte(f.prefix), KeysOnly: true}, f.Options()...) {
		if err != nil {
			return n, err
		}
		n++
		p.Rows.Store(int64(n))
	}
	return n, nil
}
