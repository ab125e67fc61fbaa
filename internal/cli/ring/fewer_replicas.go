package ring

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/operation"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// This file lowers automatic Ns, so that a cluster can shrink to fewer than three nodes.

func (r *planRequest) addFewerReplicasFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&r.fewerReplicas, "fewer-replicas", false, "if fewer than three nodes would be left, first lower N of the namespaces whose N is automatic")
}

// widerThan returns the namespaces that need more than a number of nodes.
func widerThan(t *topology.Topology, nodes int) []topology.Namespace {
	return slices.DeleteFunc(slices.Clone(t.Namespaces), func(ns topology.Namespace) bool { return ns.Wide() <= nodes })
}

// allAutomatic reports whether nobody has chosen the N of any of some namespaces.
func allAutomatic(t *topology.Topology, all []topology.Namespace) bool {
	return !slices.ContainsFunc(all, func(ns topology.Namespace) bool { return !t.HasAutomaticN(&ns) })
}

// mayLower reports whether a request may lower the namespaces that are too wide for the nodes which it leaves. Without
// --fewer-replicas, no record gets fewer replicas than the cluster was founded for.
func (r planRequest) mayLower(ctx context.Context, cluster *connect.Connection, t *topology.Topology, left int) bool {
	wider := widerThan(t, left)
	if left == 0 || len(wider) == 0 || !allAutomatic(t, wider) {
		return false
	}
	if r.fewerReplicas || left >= t.FoundingNodes {
		return true
	}
	// Somebody who has lowered the N of default need not know of the unused namespaces that the cluster came with.
	return !slices.ContainsFunc(wider, func(ns topology.Namespace) bool {
		return ns.Name == topology.DefaultNamespace || !cluster.IsEmpty(ctx, ns.Name)
	})
}

// lowerN asks for confirmation, lowers the N of namespaces to the number of nodes that are left, and waits until the ring has no more
// slots than that. The Ns stay automatic, so they grow again unless the nodes begin to leave within a few seconds.
func (r planRequest) lowerN(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, t *topology.Topology, left int) error {
	wider := widerThan(t, left)
	if err := checkLowering(ctx, cluster, t, wider, left); err != nil {
		return err
	}
	question := fmt.Sprintf("Each key of %s will have only %s, and will not be available while a node is down. %s",
		display.Plural(len(wider), "namespace"), display.Plural(left, "replica"), r.question(&planDoc{}))
	if err := term.Confirm(question); err != nil {
		return err
	}
	for len(t.Ring[0].Slots) > left {
		var err error
		if wider = widerThan(t, left); len(wider) > 0 && allAutomatic(t, wider) {
			term.Sayf("lowering N of namespace %s from %d to %d; it grows again with the cluster", wider[0].Name, wider[0].Wide(), left)
			err = lowerOne(ctx, term, cluster, wider[0].Name, left)
		} else if len(wider) > 0 {
			err = tooFewNodes(t, left)
		} else if !terminal.Sleep(ctx, operation.FollowEvery) {
			err = ctx.Err()
		}
		if err == nil {
			t, err = cluster.FormedTopology(ctx)
		}
		if err != nil {
			return terminal.Reworded(err, "no node was removed, and the Ns that were lowered will grow again: %s", err)
		}
	}
	return nil
}

// checkLowering returns an error if some namespace could not get a lower N now.
func checkLowering(ctx context.Context, cluster *connect.Connection, t *topology.Topology, all []topology.Namespace, n int) error {
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return err
	}
	if down := v.NamesOf(func(n *view.Node) bool { return n.Down() != "" && t.HasDataOn(n.Incarnation) }); len(down) > 0 {
		return terminal.Usagef("%s would be left with slots, and N cannot be lowered to that while %s is down: start it, or add a node",
			display.Plural(n, "node"), down[0])
	}
	for _, ns := range all {
		if ns.AlsoN != 0 {
			continue // the orchestrators end its growth first
		}
		if _, _, _, err := t.ChangedNamespace(ns.Name, topology.NamespaceSettings{N: &n}, false); err != nil {
			return terminal.Usagef("%s would be left with slots, and namespace %s cannot get N=%d: %s", display.Plural(n, "node"), ns.Name, n, err)
		}
	}
	return nil
}

// lowerOne gives a namespace another automatic N, and waits for that.
func lowerOne(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, name string, n int) error {
	settings := &adminv1.NamespaceSettings{N: new(uint32(n)), AutomaticN: true}
	resp, err := cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: settings})
	if err != nil || resp.GetOperation() == nil {
		return err
	}
	return term.Follow(ctx, operation.FollowEvery, time.Now(), func() (string, error) {
		o, err := operation.ByID(ctx, cluster, resp.GetOperation().GetId())
		if err != nil {
			return operation.WaitingForOrchestrators(ctx, err)
		}
		op := o.GetOperation()
		switch state := clusterstate.OperationState(op.GetState()); state {
		case clusterstate.Done:
			return "", nil
		case clusterstate.Running:
			return fmt.Sprintf("operation %d: %s", op.GetId(), op.GetTitle()), nil
		default:
			return "", fmt.Errorf("operation %d is %s", op.GetId(), state)
		}
	})
}
