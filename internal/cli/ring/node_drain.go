package ring

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NodeDrain(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	r := planRequest{kind: "drain"}
	var wait, undo bool
	cmd := &cobra.Command{
		Use: "drain NODE", Short: "Move the data of a node to the other nodes",
		Long: `Moves all data of a node evenly to the other nodes. The node stays in the cluster as a spare: it
coordinates requests, but holds no data until you give it some again.

A reporting node hands its copies over to the other reporting nodes, and keeps each copy until
another one is in sync. If there is no other reporting node, the copies are deleted, and reports are
refused.

The orchestrators never give data to a drained node automatically. --undo allows that again.`,
		Example: `  kvctl node drain node3 --wait
  kvctl node drain report1 --wait
  kvctl node drain report1 --undo`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			t, err := cluster.FormedTopology(ctx)
			if err != nil {
				return err
			}
			n, err := connect.ResolveNode(t, args[0])
			switch {
			case err != nil:
				return err
			case undo && (wait || term.Yes):
				return terminal.Usagef("--undo cannot be combined with --wait or --yes: it takes effect at once")
			case undo:
				return undrain(ctx, term, cluster, n)
			case n.Role == topology.Reporting:
				return drainCopies(ctx, term, cluster, n, wait)
			}
			r.remove = args
			return planAndStart(ctx, term, cluster, r, wait)
		},
	}
	r.addFewerReplicasFlag(cmd)
	addApplyFlags(term, cmd, &wait)
	cmd.Flags().BoolVar(&undo, "undo", false, "allow a drained node to get data or copies again")
	return cmd
}

// drainDoc says whether a node is drained, and how many copies for reports it still has.
func drainDoc(n *topology.Node, drained bool, copies int) display.Object {
	return display.Object{"node", n.Name, "incarnation", n.Incarnation, "drained", drained, "copies", copies}
}

// cordon has the orchestrators give a node no more data, or end that.
func cordon(ctx context.Context, cluster *connect.Connection, n *topology.Node, held bool) error {
	_, err := cluster.Leader().HoldBack(ctx, &adminv1.HoldBackRequest{ClusterId: cluster.ClusterID, Incarnation: n.Incarnation, Held: held})
	return err
}

func undrain(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, n *topology.Node) error {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return err
	}
	if v.Controlled && !v.Drained(n.Incarnation) {
		term.Warn("%s is not drained", n.Name)
		return nil
	}
	if err := cordon(ctx, cluster, n, false); err != nil {
		return err
	}
	return term.Print(drainDoc(n, false, view.CopiesOn(v.Topology, n.Incarnation)), func(w io.Writer) {
		if n.Role == topology.Reporting {
			fmt.Fprintf(w, "%s is given copies again: see kvctl reporting status\n", n.Name)
			return
		}
		fmt.Fprintf(w, "%s is a normal spare again: kvctl ring plan --add %s shows the slots that it would get\n", n.Name, n.Name)
	})
}

func copiesText(n int) string {
	if n == 1 {
		return "1 copy"
	}
	return display.CountText(n) + " copies"
}

// drainCopies has a reporting node give its copies to others.
func drainCopies(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, n *topology.Node, wait bool) error {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return err
	}
	others := v.Pick(func(o *view.Node) bool {
		return o.Role == topology.Reporting && o.Incarnation != n.Incarnation && o.Down() == "" && !v.Drained(o.Incarnation)
	})
	copies := view.CopiesOn(v.Topology, n.Incarnation)
	question := fmt.Sprintf("Do you want to move %s for reports from %s to the other reporting nodes?", copiesText(copies), n.Name)
	switch {
	case copies == 0:
		question = fmt.Sprintf("%s has no copies for reports. Do you want it to get none from now on?", n.Name)
	case len(others) == 0:
		question = fmt.Sprintf("No other reporting node is up, so reports will be refused. Do you want to delete the %s on %s?",
			copiesText(copies), n.Name)
	}
	if err := term.Confirm(question); err != nil {
		return err
	}
	if err := cordon(ctx, cluster, n, true); err != nil {
		return err
	}
	if wait {
		if copies, err = followDrain(ctx, term, cluster, n, copies); err != nil {
			return err
		}
	}
	return term.Print(drainDoc(n, true, copies), func(w io.Writer) {
		if copies > 0 {
			fmt.Fprintf(w, "%s is drained: it still has to move %s; follow them with kvctl reporting status\n", n.Name, copiesText(copies))
			return
		}
		fmt.Fprintf(w, "%s is drained: it has no copies; to give it some again: kvctl node drain %s --undo\n", n.Name, n.Name)
	})
}

// followDrain shows how many copies a node still has, until it has none.
func followDrain(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, n *topology.Node, had int) (left int, _ error) {
	left = had
	err := term.Follow(ctx, operation.FollowEvery, time.Time{}, func() (string, error) {
		v, err := connect.Fetch(ctx, cluster)
		switch {
		case err != nil:
			return operation.WaitingForOrchestrators(ctx, err)
		case !v.Controlled:
			return "waiting for the orchestrators", nil
		case !v.Drained(n.Incarnation):
			return "", kverror.Errorf(codes.Aborted, "NOT_DRAINED", "%s is no longer drained", n.Name)
		}
		if left = view.CopiesOn(v.Topology, n.Incarnation); left == 0 {
			return "", nil
		}
		return fmt.Sprintf("%d of %s have moved from %s", had-left, copiesText(had), n.Name), nil
	})
	if err != nil && ctx.Err() != nil {
		return left, fmt.Errorf("the copies continue to move: %w", err)
	}
	return left, err
}
