package records

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// SnapshotHelp is the help of kvctl snapshot.
const SnapshotHelp = `A snapshot is a consistent view of a namespace at one point in time. It contains whole transactions,
and every write that was acknowledged before it was taken. The namespace must be of the kind redis
or conditional.

Each scan, export and report takes its own snapshot. To make several reads see the same state, take
a snapshot, and pass its timestamp as --snapshot to get, scan, export and report.

A snapshot is lost when its nodes restart, or need the disk space. For a lasting copy, make a
backup.`

// TakeSnapshot is kvctl snapshot take.
func TakeSnapshot(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &terminal.RecordFlags{}
	var keep time.Duration
	cmd := &cobra.Command{
		Use:   "take",
		Short: "Take a snapshot, and print its timestamp",
		Long: `Takes a snapshot of a namespace of the kind redis or conditional, and prints its timestamp. The
nodes keep the snapshot for the time of --keep, and for at least a minute after each read. With
--snapshot, the command extends the life of an existing snapshot instead.`,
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
