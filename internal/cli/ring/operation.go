package ring

import (
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func OperationLs(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the operations",
		Long: `Lists the operation in progress, and the most recent ones that ended. Running backups and restores
are listed last, including those that kvctl runs on other machines.`,
		Example: "  kvctl operation ls -o json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := operation.List(cmd.Context(), cluster, 0)
			if err != nil {
				return err
			}
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			docs := topology.Convert(all, func(o *adminv1.ObservedOperation) *view.OperationDoc { return view.NewOperationDoc(t, o) })
			return term.Print(docs, func(w io.Writer) { view.WriteOperations(w, docs) })
		},
	}
}

func OperationShow(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var wait bool
	cmd := &cobra.Command{
		Use:   "show ID",
		Short: "Show the progress of an operation",
		Long: `Shows the progress of an operation: each move in progress with its phase, what has been copied, and
what it waits for.`,
		Example: `  kvctl operation show 3
  kvctl operation show 3 --wait
  kvctl operation show 3 -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := operationID(args[0])
			if err != nil {
				return err
			}
			if wait {
				return operation.Follow(cmd.Context(), term, cluster, id)
			}
			o, err := operation.ByID(cmd.Context(), cluster, id)
			if err != nil {
				return err
			}
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			d := view.NewOperationDoc(t, o)
			return term.Print(d, d.Write)
		},
	}
	cmd.Flags().BoolVar(&wait, "wait", false, operation.WaitWords)
	return cmd
}

func OperationPause(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return steerCommand(term, cluster, clusterstate.Paused, &cobra.Command{
		Use: "pause ID", Short: "Pause an operation",
		Long: "Pauses an operation: it completes the moves in progress, and starts no further moves. A paused\nbackup or restore waits.",
	})
}

func OperationResume(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return steerCommand(term, cluster, clusterstate.Running, &cobra.Command{
		Use: "resume ID", Short: "Continue a paused operation", Long: "Continues an operation that was paused.",
	})
}

func OperationAbort(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return steerCommand(term, cluster, clusterstate.Aborting, &cobra.Command{
		Use: "abort ID", Short: "Abort an operation, and undo the moves in progress",
		Long: `Aborts an operation. Moves in progress are undone without loss of data, and completed moves stay.
The data may be spread unevenly afterwards: kvctl ring plan shows the moves that would correct this.
To continue an aborted backup or restore, run its command again.`,
	})
}

// steerCommand completes a command that changes the state of an operation.
func steerCommand(term *terminal.Terminal, cluster *connect.Connection, state clusterstate.OperationState, cmd *cobra.Command) *cobra.Command {
	var wait bool
	if state != clusterstate.Paused {
		cmd.Flags().BoolVar(&wait, "wait", false, operation.WaitWords)
	}
	cmd.Example = "  kvctl operation " + cmd.Name() + " 3"
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := operationID(args[0])
		if err != nil {
			return err
		}
		r := &adminv1.SteerOperationRequest{Id: id, State: topologyv1.Operation_State(state)}
		resp, err := cluster.Leader().SteerOperation(cmd.Context(), r)
		if err != nil {
			return err
		}
		return operation.Print(cmd.Context(), term, cluster, resp.GetOperation(), wait)
	}
	return cmd
}

func operationID(s string) (uint64, error) {
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil || id == 0 {
		return 0, terminal.Usagef("%q is not the number of an operation: list them with kvctl operation ls", s)
	}
	return id, nil
}
