package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func NamespaceSwap(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var allowDifferences bool
	cmd := &cobra.Command{
		Use:   "swap NAME OTHER",
		Short: "Exchange the names of two namespaces",
		Long: `Exchanges the names of two namespaces atomically. Clients that read and write NAME then use the
records and settings of OTHER. The permissions of users stay with the names. Swap again to go back.

A swap copies nothing. To give a namespace another kind, use kvctl namespace set.

A swap counts as a move of records if one namespace is read-only, or if the two share a key and
differ in --conditional or --partition. It then compares all records first, and is refused if they
differ. Any other swap, such as a return to a backup, only warns of the writes that it leaves
behind.`,
		Example: `  kvctl backup restore /mnt/backups -n orders --as orders-restored
  kvctl namespace swap orders orders-restored`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			v, err := connect.Fetch(ctx, cluster) // from the leader: a node may not know of a namespace that was just restored
			if err != nil {
				return err
			}
			t := v.Topology
			a, b, warning := t.Namespace(args[0]), t.Namespace(args[1]), ""
			// A namespace that is growing with the cluster gives way, which only the leader can tell.
			if _, _, _, err := t.RenamedNamespace(args[0], args[1], true); err != nil && kverror.AsError(err).Reason != "NAMESPACE_CHANGING" {
				return kverror.AsError(err)
			}
			if !allowDifferences {
				if warning, err = checkSwap(ctx, term, cluster, a, b); err != nil {
					return err
				}
			}
			resp, err := cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: args[0], To: args[1], Swap: true})
			if err != nil {
				return err
			}
			if warning != "" {
				term.Warn("%s", warning)
			}
			for i, now := range []*topology.Namespace{b, a} {
				if now.ReadOnly {
					term.Sayf("the read-only namespace is now called %s", args[i])
				}
			}
			epoch := resp.GetEpoch()
			return term.PrintLine(display.Object{"names", args, "epoch", epoch, "warning,omitempty", warning},
				"%s and %s have changed places in epoch %s", args[0], args[1], topology.EpochString(epoch))
		},
	}
	cmd.Flags().BoolVar(&allowDifferences, "allow-differences", false, "swap at once, without comparing the records")
	return cmd
}

// rollbackComparison bounds the search for a difference that is only warned of: a return to a backup is urgent.
const rollbackComparison = 2 * time.Second

// checkSwap refuses a move that would leave writes behind. Unless it is sure that the swap leaves none, it returns a warning for afterwards.
func checkSwap(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, a, b *topology.Namespace) (warning string, err error) {
	readOnly, otherKind, related := a.ReadOnly || b.ReadOnly, a.Conditional != b.Conditional || a.Partition != b.Partition, false
	if readOnly || otherKind {
		term.Sayf("comparing the records of %s and %s", a.Name, b.Name)
	} else {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, rollbackComparison)
		defer cancel()
	}
	for _, ns := range []*topology.Namespace{a, b} {
		if ns.ReadOnly && err == nil { // the command that made it read-only may have failed
			err = settleReadOnly(ctx, term, cluster, ns.Name, ns.ChangedEpoch)
		}
	}
	c, unreachable := cluster.OpenClient(ctx, cluster.Timeout)
	if unreachable == nil {
		defer c.Close()
	}
	if err = cmp.Or(err, unreachable); err == nil {
		related, err = compareNamespaces(ctx, c, [2]string{a.Name, b.Name})
	}
	switch _, differ := err.(difference); {
	case differ && (readOnly || otherKind && related):
		return "", fmt.Errorf("nothing was swapped, because writes would be left behind: %w. "+
			"Stop the writes with kvctl namespace set NAME --read-only and copy the records again, or use --allow-differences", err)
	case differ:
		return fmt.Sprintf("the namespaces differ: what was written to %s is now in %s, and the reverse. For example, before the swap: %s", a.Name, b.Name, err), nil
	case err != nil && (readOnly || otherKind && !errors.Is(err, client.ErrNotAllowed)): // a swap needs no right to read
		return "", terminal.Reworded(err, "nothing was swapped, because the records cannot be compared: %s. Try again, or use --allow-differences", err)
	case !readOnly:
		return fmt.Sprintf("neither namespace was read-only, so writes may be left behind: what was written to %s is now in %s, and the reverse", a.Name, b.Name), nil
	}
	return "", nil
}
