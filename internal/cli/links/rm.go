package links

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

func Rm(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var namespaces []string
	var force bool
	cmd := &cobra.Command{
		Use:   "rm LINK...",
		Short: "Remove links, once all writes have arrived",
		Long: `Waits until each cluster has all writes that the other one acknowledged before this command, and
then removes the links in both clusters. The records stay. To take one of three clusters out, run
the command in that cluster, and name both others.

With --force, the command does not wait, and works even if the other cluster is gone.`,
		Example: `  kvctl link rm us
  kvctl link rm us -n orders --force`,
		RunE: func(cmd *cobra.Command, args []string) error {
			own, err := ownSide(cmd.Context(), cluster)
			if err != nil {
				return err
			}
			links, err := own.find(distinct(args), distinct(namespaces))
			if err == nil {
				err = remove(cmd.Context(), term, own, links, force)
			}
			if err != nil {
				return err
			}
			return printDone(term, "removed", links)
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "do not wait for writes that have not arrived")
	return addNamespaces(cmd, &namespaces, ofAllNamespaces)
}

func remove(ctx context.Context, term *terminal.Terminal, own *side, links []topology.Link, force bool) error {
	byPeer := map[*side][]topology.Link{}
	for _, name := range distinct(topology.Convert(links, func(l topology.Link) string { return l.Name })) {
		shared := slices.DeleteFunc(slices.Clone(links), func(l topology.Link) bool { return l.Name != name })
		peer, err := own.other(ctx, name)
		if err == nil && slices.ContainsFunc(shared, func(l topology.Link) bool { return l.Peer != peer.t.ClusterID }) {
			err = interrupted("context %s leads to another cluster than the link of that name: correct its endpoints", name)
		}
		if err == nil && !force {
			err = drain(ctx, term, own, peer, shared)
		}
		switch {
		case err == nil && slices.ContainsFunc(shared, func(l topology.Link) bool { return peer.t.Link(l.ID) != nil }):
			byPeer[peer] = shared
		case err == nil:
		case force:
			term.Warn("the link stays in %s until you remove it there, or for max_link_age: %s", name, err)
		default:
			e := kverror.AsError(err)
			e.Message += "; nothing was removed, and --force removes the link without the writes that have not arrived"
			return e
		}
	}
	if err := own.change(ctx, nil, links); err != nil {
		return err
	}
	if force {
		term.Warn("the clusters may differ: --force has left out all writes that had not arrived")
	}
	for peer, shared := range byPeer {
		if err := peer.change(ctx, nil, shared); err != nil {
			e := kverror.AsError(err)
			e.Message += fmt.Sprintf("; the link was removed in %s: run kvctl link rm --force in the other clusters that still list it", own.name)
			return e
		}
	}
	return nil
}

func interrupted(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, "LINK_INTERRUPTED", format, args...)
}

// clockMargin is more than the clocks within a cluster differ.
const clockMargin = time.Second

// drain waits until two clusters have the writes that the other one has acknowledged by now.
func drain(ctx context.Context, term *terminal.Terminal, own, peer *side, links []topology.Link) error {
	var ownBegin, peerBegin hlc.Timestamp
	return term.Follow(ctx, pollInterval, time.Time{}, func() (progress string, _ error) {
		here, ownNow, err := own.statuses(ctx)
		there, peerNow, peerErr := peer.statuses(ctx)
		if err := cmp.Or(err, peerErr); err != nil {
			return "", err
		}
		margin := hlc.At(clockMargin.Milliseconds())
		ownBegin, peerBegin = cmp.Or(ownBegin, ownNow+margin), cmp.Or(peerBegin, peerNow+margin)
		for _, l := range links {
			d := view.DescribeLink(l, here[l.ID])
			if d.Interrupted() {
				return "", interrupted("%s", d)
			}
			if here[l.ID] == nil {
				return "", interrupted("link %s of namespace %s was removed or reset meanwhile: see kvctl link ls", l.Name, l.Namespace)
			}
			if here[l.ID].GetWatermark() < uint64(peerBegin) || there[l.ID].GetWatermark() < uint64(ownBegin) {
				progress = fmt.Sprintf("waiting for the last writes between %s and %s", own.name, peer.name)
				if d.FarBehind() {
					progress += ": " + d.Problem
				}
			}
		}
		return progress, nil
	})
}
