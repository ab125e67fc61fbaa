package links

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/database0"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// StandbyHelp is the help of kvctl standby.
const StandbyHelp = `A standby is a read-only copy of a namespace of any kind in another cluster, about a second behind
the original, which is called the primary.

A switch exchanges the roles of primary and standby, and loses no writes. If the primary is lost, a
promotion makes the standby writable. The standby then has a consistent snapshot of the primary,
with whole transactions.

Name the other cluster by its context: see kvctl context. You need the permission operate in both
clusters.`

// standbyCommand returns a command that is about the namespaces of its flag -n, one after the other.
func standbyCommand(cmd *cobra.Command, cluster *connect.Connection, do func(_ context.Context, own *side, namespace string, args []string) error) *cobra.Command {
	var namespaces []string
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(namespaces) == 0 {
			return terminal.Usagef("name the namespaces, as with -n orders")
		}
		own, err := ownSide(cmd.Context(), cluster)
		for _, name := range distinct(namespaces) {
			if err == nil {
				err = do(cmd.Context(), own, name, args)
			}
		}
		return err
	}
	return addNamespaces(cmd, &namespaces, "the namespaces")
}

func (s *side) standby(ctx context.Context, namespace string) (*adminv1.GetStandbyResponse, error) {
	r, err := s.Leader().GetStandby(ctx, &adminv1.GetStandbyRequest{Namespace: namespace})
	return r, s.named(err)
}

func endOf(r *adminv1.GetStandbyResponse) topology.Standby {
	return topology.StandbyFromProto(r.GetNamespace().GetStandby())
}

func (s *side) act(ctx context.Context, namespace string, action adminv1.ChangeStandbyRequest_Action) error {
	return s.changed(ctx)(s.Leader().ChangeStandby(ctx, &adminv1.ChangeStandbyRequest{Name: namespace, Change: &adminv1.ChangeStandbyRequest_Action_{Action: action}}))
}

func StandbyAdd(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	wait := true
	cmd := standbyCommand(&cobra.Command{
		Use: "add CONTEXT", Short: "Give namespaces of this cluster a standby in another one",
		Long: `Creates a standby of each namespace in the cluster of a context, and waits until the standby has all
records. The nodes and orchestrators of each cluster must be able to reach the nodes of the other
one.

The command turns on the namespace's feed, and creates the namespace in the other cluster. With TLS,
it also creates a user for each cluster in the other one. If the namespace already has records in
the other cluster, the command asks first, and keeps these records in NAME-before. If the namespace
is Redis database 0 here, it also becomes database 0 there, unless another database 0 is in use
there.

The standby follows the TTL and the size limit of the primary, and audits at least as much. Users
and permissions are not copied. If the standby already exists, the command updates the endpoints and
the users.`,
		Example: "  kvctl standby add west -n orders",
	}, cluster, func(ctx context.Context, own *side, namespace string, args []string) error {
		peer, err := own.other(ctx, args[0])
		if err != nil {
			return err
		}
		follower, err := pairUp(ctx, term, own, peer, namespace)
		if err != nil {
			return err
		}
		if namespace == own.t.Database0() {
			peer.shareDatabase0(ctx, term, namespace)
		}
		return follower.awaitStandby(ctx, term, namespace, func(r *adminv1.GetStandbyResponse) string {
			if !wait || !r.GetCopying() {
				return ""
			}
			return stateText(r)
		})
	})
	cmd.Flags().BoolVar(&wait, "wait", true, "wait until the standby has all records")
	return term.AddYes(cmd)
}

// pairUp gives both clusters their ends of a pair, and returns the one that has the standby.
func pairUp(ctx context.Context, term *terminal.Terminal, own, peer *side, namespace string) (*side, error) {
	ours, err := own.standby(ctx, namespace)
	if err != nil {
		return nil, err
	}
	theirs, err := peer.standby(ctx, namespace)
	if err != nil && kverror.AsError(err).Code != codes.NotFound {
		return nil, err
	}
	id, keep := cmp.Or(ours.GetPair().GetId(), theirs.GetPair().GetId(), rand.Uint64()|1), false
	switch here, there := endOf(ours), endOf(theirs); {
	case own.t.ClusterID == peer.t.ClusterID:
		return nil, terminal.Usagef("%s is this cluster itself: name the context of another one", peer.name)
	case cmp.Or(ours.GetPair().GetRoute().GetClusterId(), peer.t.ClusterID) != peer.t.ClusterID, here.Role >= topology.Following && there.Role == topology.Unpaired:
		return nil, own.named(errPaired(namespace, here))
	case cmp.Or(theirs.GetPair().GetId(), id) != id, here.Role == topology.Unpaired && there.Role != topology.Unpaired && (there.Role != topology.Following || there.Generation > 0):
		return nil, peer.named(errPaired(namespace, there))
	}
	if endOf(ours).Role == topology.Unpaired {
		if err := checkStandbyFits(ctx, own, peer, namespace); err != nil {
			return nil, err
		}
	}
	switch there := endOf(theirs); {
	case theirs == nil:
		var primary topology.Namespace
		if primary, err = topology.NamespaceFromProto(ours.GetNamespace()); err == nil {
			err = (&plan{term: term}).create(ctx, peer, namespace, primary.Inherited(topology.ForStandby).Proto())
		}
	case there.Role == topology.Unpaired && !peer.IsEmpty(ctx, namespace):
		keep, err = true, term.Confirm(fmt.Sprintf("Namespace %s of %s has records. Do you want it to refuse writes, and to be replaced?", namespace, peer.name))
	}
	for _, e := range []struct {
		at, other *side
		role      topology.StandbyRole
	}{{own, peer, topology.Primary}, {peer, own, topology.Following}} {
		var route topology.Route
		if err == nil {
			route, err = e.other.admit(ctx, &topology.Link{ID: id, Namespace: namespace})
		}
		if err != nil {
			return nil, err
		}
		add := &adminv1.ChangeStandbyRequest_Add{
			Standby: topology.Standby{Role: e.role, Peer: e.other.name, Generation: endOf(ours).Generation}.Proto(),
			Pair: &topologyv1.Pair{Id: id, Keep: keep, Route: &topologyv1.PeerRoute{
				ClusterId: e.other.t.ClusterID, Endpoints: strings.Split(route.Endpoints, ","), Authority: route.Authority, Token: route.Token,
			}},
		}
		err = e.at.changed(ctx)(e.at.Leader().ChangeStandby(ctx, &adminv1.ChangeStandbyRequest{Name: namespace, Change: &adminv1.ChangeStandbyRequest_Add_{Add: add}}))
	}
	if endOf(ours).Role >= topology.Following {
		return own, err
	}
	return peer, err
}

// shareDatabase0 makes a namespace database 0, unless another one is in use. After a switch, clients of Redis would write to that one.
func (s *side) shareDatabase0(ctx context.Context, term *terminal.Terminal, namespace string) {
	present, value := s.t.Database0(), database0.Setting(namespace)
	if present == namespace {
		return
	}
	var err error
	why := ""
	switch {
	case database0.Unused(ctx, s.Connection, s.t):
		err = database0.GiveWay(ctx, term, s.Connection, s.t, namespace)
	case present == topology.DefaultNamespace && s.IsEmpty(ctx, present):
		_, err = s.Leader().UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{topology.KeyDatabase0: value}})
	default:
		why = "is in use"
	}
	if err != nil {
		why = fmt.Sprintf("cannot be exchanged (%s)", err)
	}
	if why == "" {
		term.Sayf("%s: namespace %s is database 0 for Redis clients", s.name, namespace)
		return
	}
	term.Warn("in %s, Redis clients get namespace %s, which %s. To give them %s, run kvctl --context %[1]s config set %[5]s %s",
		s.name, present, why, namespace, topology.KeyDatabase0, value)
}

func errPaired(namespace string, end topology.Standby) error {
	return kverror.Errorf(codes.FailedPrecondition, "CANNOT_PAIR", "namespace %s is the %s of a pair with %s: first run kvctl standby rm -n %[1]s there", namespace, end.Role, end.Peer)
}

// peerOf returns the other cluster of a pair.
func (s *side) peerOf(ctx context.Context, r *adminv1.GetStandbyResponse) (*side, error) {
	peer, err := s.other(ctx, endOf(r).Peer)
	if id := r.GetPair().GetRoute().GetClusterId(); err == nil && id != "" && id != peer.t.ClusterID {
		err = interrupted("context %s leads to another cluster than that of the pair: correct its endpoints", peer.name)
	}
	return peer, err
}

func StandbyRm(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var force bool
	cmd := standbyCommand(&cobra.Command{
		Use: "rm", Short: "Stop replicating namespaces to their standbys",
		Long: `Ends the pairing of primary and standby in both clusters. The standby keeps its records, and stays
read-only until you drop it. It may contain only a part of a transaction, so if you want to use its
records, run kvctl standby promote instead.

With --force, the pairing is removed only in this cluster. That works even if the other cluster is
gone.`,
		Example: `  kvctl standby rm -n orders
  kvctl standby rm -n orders --force`,
	}, cluster, func(ctx context.Context, own *side, namespace string, _ []string) error {
		r, err := own.standby(ctx, namespace)
		sides := []*side{own}
		if err == nil && !force && endOf(r).Role != topology.Unpaired {
			var peer *side
			if peer, err = own.peerOf(ctx, r); err != nil {
				return terminal.Reworded(err, "%s; to remove only this cluster's end, use --force", err)
			}
			if theirs, err := peer.standby(ctx, namespace); err != nil && kverror.AsError(err).Code != codes.NotFound {
				return err
			} else if endOf(theirs).Role != topology.Unpaired && cmp.Or(theirs.GetPair().GetId(), r.GetPair().GetId()) == r.GetPair().GetId() {
				sides = []*side{peer, own}
			}
		}
		for _, s := range sides {
			if err == nil {
				err = s.act(ctx, namespace, adminv1.ChangeStandbyRequest_ACTION_REMOVE)
			}
			if err == nil {
				err = s.dismiss(ctx, &topology.Link{ID: r.GetPair().GetId()})
			}
		}
		if err != nil {
			return err
		}
		return term.PrintLine(display.Object{"namespace", namespace, "removed", true}, "namespace %s is no longer paired with %s", namespace, endOf(r).Peer)
	})
	cmd.Flags().BoolVar(&force, "force", false, "remove the pairing only in this cluster")
	return cmd
}
