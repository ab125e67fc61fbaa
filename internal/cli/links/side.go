// Package links has the commands that link namespaces with other clusters, or give them standbys there.
package links

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Help is the help of kvctl link.
const Help = `A link replicates a namespace asynchronously between two clusters. Both clusters accept writes at
any time, even while they cannot reach each other. If both write the same key, the later write wins.

Name the other cluster by its context: see kvctl context. You need the permission operate in both
clusters.`

// side is one of the clusters of a command.
type side struct {
	*connect.Connection
	name string
	t    *topology.Topology
}

// ownSide returns the cluster that kvctl talks to.
func ownSide(ctx context.Context, cluster *connect.Connection) (*side, error) {
	s := &side{Connection: cluster, name: cluster.Context}
	if len(cluster.Endpoints) == 0 && cluster.Getenv("KVCTL_ENDPOINTS") == "" {
		s.name = cmp.Or(s.name, cluster.Current)
	}
	var err error
	s.t, err = cluster.FormedTopology(ctx)
	s.name = cmp.Or(s.name, cluster.ClusterID)
	return s, err
}

// other returns the cluster of another context.
func (s *side) other(ctx context.Context, name string) (*side, error) {
	all, err := s.Config.LoadContexts()
	if err != nil {
		return nil, err
	}
	if _, ok := all.ByName[name]; !ok {
		return nil, terminal.Usagef("there is no context %q: add one for that cluster with kvctl context add %[1]s --endpoints HOST:PORT", name)
	}
	noEnvironment := func(string) string { return "" } // it is about the own cluster
	o := &side{name: name, Connection: &connect.Connection{Config: s.Config, Getenv: noEnvironment, Context: name, Timeout: s.Timeout, Dial: s.Dial, Changes: s.Changes}}
	return o, o.named(o.reload(ctx, 0))
}

// named says of which cluster an error is.
func (s *side) named(err error) error {
	if err == nil {
		return nil
	}
	e := kverror.AsError(err).With("cluster", s.name)
	e.Message = fmt.Sprintf("cluster %s: %s", s.name, e.Message)
	return e
}

const pollInterval = 250 * time.Millisecond

// reload fetches a topology of at least an epoch.
func (s *side) reload(ctx context.Context, epoch uint64) (err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	for s.t, err = s.FormedTopology(ctx); err == nil && s.t.Epoch < epoch; s.t, err = s.FormedTopology(ctx) {
		terminal.Sleep(ctx, pollInterval)
	}
	return err
}

// changed takes the result of a change of the cluster.
func (s *side) changed(ctx context.Context) func(interface{ GetEpoch() uint64 }, error) error {
	return func(resp interface{ GetEpoch() uint64 }, err error) error {
		if err == nil {
			err = s.reload(ctx, resp.GetEpoch())
		}
		return s.named(err)
	}
}

// find returns the links with some names, of some namespaces or of all.
func (s *side) find(names, namespaces []string) (out []topology.Link, _ error) {
	for _, name := range namespaces { // a link outlives its namespace
		if s.t.Namespace(name) == nil && !slices.ContainsFunc(s.t.Links, func(l topology.Link) bool { return l.Namespace == name }) {
			return nil, kverror.AsError(topology.ErrNamespaceNotFound(name))
		}
	}
	for _, name := range names {
		found := slices.DeleteFunc(slices.Clone(s.t.Links), func(l topology.Link) bool {
			return l.Name != name || len(namespaces) > 0 && !slices.Contains(namespaces, l.Namespace)
		})
		if out = append(out, found...); len(found) < max(1, len(namespaces)) {
			which := strings.Join(append([]string{name}, namespaces...), " -n ")
			return nil, kverror.Errorf(codes.NotFound, "LINK_NOT_FOUND", "there is no link %s: list them with kvctl link ls", which).With("link", name)
		}
	}
	return out, nil
}

// statuses returns the status of each link by its identifier, and the clock of the cluster.
func (s *side) statuses(ctx context.Context) (map[uint64]*adminv1.LinkStatus, hlc.Timestamp, error) {
	resp, err := adminv1.NewStatusServiceClient(s).ListLinks(ctx, &adminv1.ListLinksRequest{})
	byID := map[uint64]*adminv1.LinkStatus{}
	for _, l := range resp.GetLinks() {
		byID[l.GetId()] = l
	}
	return byID, hlc.Timestamp(resp.GetNow()), s.named(err)
}

func addNamespaces(cmd *cobra.Command, target *[]string, usage string) *cobra.Command {
	cmd.Flags().StringSliceVarP(target, "namespace", "n", nil, usage)
	return cmd
}

const ofAllNamespaces = "only the links of these namespaces (default: all)"

func distinct(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }

func ids(links []topology.Link) []uint64 {
	return topology.Convert(links, func(l topology.Link) uint64 { return l.ID })
}
