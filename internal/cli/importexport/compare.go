package importexport

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/migration"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func Compare(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f, redis, limit, partial := &terminal.RecordFlags{}, &redisFlags{}, 100, false
	cmd := &cobra.Command{
		Use: "compare REDIS", Short: "Compare a namespace with a Redis server, and list the keys that differ",
		Long: `Compares all keys of a namespace with those of a Redis server: values, members and expiry times.
Write the address as for kvctl import. An address without a database number stands for all
databases.

The exit code is 0 only if the two are equal. Expiry times may differ by 2 s, and distances that
STOREDIST has computed may differ in their last digits.

The command can run at the same time as kvctl import --follow. A key that differs is compared three
more times. If Redis has changed the key in the meantime, the key is reported as busy, because the
import may just be behind.`,
		Example: "  kvctl compare redis://localhost:6379 -n redis\n  kvctl compare redis://localhost:6379 -n redis --partial -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, timeout := cmd.Context(), connect.BulkTimeoutOf(cluster, cmd)
			n, err := openNamespace(ctx, cluster, f.Namespace, timeout)
			if err != nil {
				return err
			}
			defer n.Client.Close()
			r, err := redis.open(ctx, cluster, args[0], timeout)
			if err != nil {
				return err
			}
			var found []migration.Difference
			c, err := migration.Compare(ctx, r, n, func(c migration.Comparison) { term.ShowProgress("comparing: " + display.Plural(c.Keys, "key")) },
				func(d migration.Difference) { found = keep(found, d, limit) })
			if term.ShowProgress(""); err != nil {
				return err
			}
			return printComparison(term, c, found, partial)
		},
	}
	f.AddNamespace(cmd)
	redis.add(cmd)
	cmd.Flags().Var(terminal.CountFlag(&limit, 1, 1_000_000), "limit", "maximum number of keys to list")
	cmd.Flags().BoolVar(&partial, "partial", false, "exit with 0 if only busy keys differ")
	return cmd
}

// keep adds a difference to at most limit others. A busy key gives way to one that is not.
func keep(found []migration.Difference, d migration.Difference, limit int) []migration.Difference {
	if len(found) < limit {
		return append(found, d)
	}
	for i := 0; i < len(found) && !d.Busy; i++ {
		if found[i].Busy {
			found[i] = d
			break
		}
	}
	return found
}

// shownKeyBytes bounds a key in a table, whose rows are all as wide as the widest one.
const shownKeyBytes = 60

// shownKey returns a key in quotes, with escapes. A long one is cut, and -o json has all of it.
func shownKey(key string) string {
	if len(key) <= shownKeyBytes {
		return parse.Quote(key)
	}
	return fmt.Sprintf("%s… (%s)", parse.Quote(key[:display.WholeCharacters([]byte(key), shownKeyBytes)]), display.SizeText(len(key)))
}

func printComparison(term *terminal.Terminal, c migration.Comparison, found []migration.Difference, partial bool) error {
	table := display.NewTable(">DATABASE", "KEY", "DIFFERENCE")
	doc := display.Object{"keys", c.Keys, "different", c.Different, "busy", c.Busy, "differences", topology.Convert(found, func(d migration.Difference) display.Object {
		how := d.How
		if d.Busy {
			how = "busy: " + how
		}
		table.Add(d.Database, shownKey(d.Key), how)
		return display.Object{"database", d.Database, "key", d.Key, "difference", d.How, "busy", d.Busy}
	})}
	if err := term.Print(doc, func(w io.Writer) {
		if len(found) == 0 && c.Stale != nil {
			return
		}
		if len(found) == 0 {
			fmt.Fprintf(w, "equal: %s\n", display.Plural(c.Keys, "key"))
			return
		}
		table.Write(w)
		fmt.Fprintf(w, "\n%s in Redis: %s different, %s busy\n", display.Plural(c.Keys, "key"), display.CountText(c.Different), display.CountText(c.Busy))
	}); err != nil {
		return err
	}
	if c.Outside > 0 {
		term.Warn("the namespace has %s in other databases than 0, which were not compared", display.Plural(c.Outside, "key"))
	}
	if c.Unfinished {
		term.Warn("a follower is running or was interrupted, so keys that are about to expire still have distant expiries: switch only once a follower says that it is safe")
	}
	switch {
	case c.Stale != nil:
		return c.Stale
	case c.Different > 0:
		return terminal.ExitCodeError(terminal.ExitError)
	case c.Busy > 0 && !partial:
		return errors.New("busy keys cannot be compared while they are written: stop the writers, or accept that with --partial")
	}
	return nil
}
