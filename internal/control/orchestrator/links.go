package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (s controlService) ChangeLinks(ctx context.Context, r *adminv1.ChangeLinksRequest) (*adminv1.ChangeLinksResponse, error) {
	a, err := s.o.changeFor(ctx, func(state *clusterstate.State) (*topologyv1.Command, error) { return changeLinks(state, r) })
	if err != nil {
		return nil, err
	}
	return &adminv1.ChangeLinksResponse{Epoch: a.result.Epoch}, nil
}

// changeLinks returns the command for a request.
func changeLinks(s *clusterstate.State, r *adminv1.ChangeLinksRequest) (*topologyv1.Command, error) {
	next := *s.Topology
	next.Links = nil
	var names, changes []string
	note := func(l topology.Link, what string) {
		names, changes = append(names, l.Name), append(changes, fmt.Sprintf("namespace %s: %s", l.Namespace, what))
	}
	for _, l := range s.Topology.Links {
		switch why := r.GetGiveUp()[l.ID]; {
		case slices.Contains(r.GetRemove(), l.ID):
			note(l, "removed")
			continue
		case why != "" && l.GivenUp == "":
			l.GivenUp = why
			note(l, "given up: "+why)
		case slices.Contains(r.GetPause(), l.ID):
			l.Paused = true
			note(l, "paused")
		case slices.Contains(r.GetResume(), l.ID):
			l.Paused = false
			note(l, "resumed")
		}
		next.Links = append(next.Links, l)
	}
	for _, l := range topology.Convert(r.GetAdd(), topology.LinkFromProto) {
		if err := next.CheckLink(&l); err != nil {
			return nil, err
		}
		if old := next.Link(l.ID); old != nil { // its progress stays, so what it covers must not change
			old.Name, old.Route, old.KeepConflicts = l.Name, l.Route, l.KeepConflicts
			note(l, "renewed")
			continue
		}
		next.Links = append(slices.DeleteFunc(next.Links, func(o topology.Link) bool { return o.Namespace == l.Namespace && o.Peer == l.Peer }), l)
		note(l, "added")
	}
	set := &topologyv1.SetLinks{Links: topology.Convert(next.Links, topology.Link.Proto)}
	cmd := command(s.Topology, "link", strings.Join(slices.Compact(names), ","), strings.Join(slices.Compact(changes), "; "),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetLinks{SetLinks: set}})
	if len(next.Links) == 0 {
		return cmd, nil
	}
	return cmd, addLinksNamespace(s, cmd)
}

// addLinksNamespace has a command create the namespace in which links and standbys keep their progress, unless that exists.
func addLinksNamespace(s *clusterstate.State, cmd *topologyv1.Command) error {
	ns := s.Topology.Namespace(topology.LinksNamespace)
	if ns == nil {
		create, _, err := createNamespace(s, topology.LinksNamespace, topology.NamespaceSettings{Conditional: new(true)})
		cmd.Mutations = append(cmd.Mutations, create.GetMutations()...)
		return err
	}
	if !ns.Conditional {
		return topology.Refuse(topology.Precondition, "CANNOT_LINK", "links need the name of namespace "+ns.Name+": move its records, and drop it")
	}
	return nil
}
