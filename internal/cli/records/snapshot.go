package records

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// SnapshotHelp is the help of kvctl snapshot.
const SnapshotHelp = `A snapshot is one state of a conditional namespace, with whole transactions and every write that was
acknowledged before. Scans, exports and reports each take their own. To have several reads agree,
take one, and pass its timestamp as --snapshot to get, scan, export and report.

A snapshot ends when its nodes restart, or need the disk space. A lasting copy is a backup.`

// TakeSnapshot is kvctl snapshot take.
func TakeSnapshot(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var keep time.Duration
	cmd := &cobra.Command{
		Use:   "take",
		Short: "Take a snapshot, and print its timestamp",
		Long: `Takes a snapshot of a conditional namespace, and prints its timestamp. The nodes keep it for --keep,
and for at least a minute after each read. With --snapshot, this command keeps an existing one for
longer.`,
		Example: `  kvctl snapshot take -n bank --keep 1h
  kvctl export -n bank --snapshot 1767225600000.1025`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout)
			if err != nil {
				return err
			}
			defer c.Close()
			taken, err := c.Snapshot(cmd.Context(), keep, f.Options()...)
			if err != nil {
				return err
			}
			return term.PrintLine(display.Object{"snapshot", taken.String()}, "%s", taken)
		},
	}
	f.AddNamespace(cmd)
	f.AddSnapshot(cmd)
	cmd.Flags().Var(terminal.DurationFlag(&keep, 10*time.Minute, time.Minute), "keep", "how long to keep the snapshot, at most 24h")
	return cmd
}
