package links

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// defaultFeed is how long a namespace keeps its changes if a link turns its feed on. After a longer cut, the link reads all records.
const defaultFeed = 24 * time.Hour

// prepare gives an end its namespaces, its feed, and the user for the opposite end.
func (p *plan) prepare(ctx context.Context, e *end) (err error) {
	s := e.at
	switch ns, model := e.namespace(), e.opposite.namespace(); {
	case ns == nil:
		err = p.create(ctx, s, e.Namespace, model.Inherited(topology.ForLink).Proto())
	case e.emptied:
		err = p.replace(ctx, s, ns)
	}
	if name := topology.ConflictsOf(e.Namespace); err == nil && e.KeepConflicts > 0 && s.t.Namespace(name) == nil {
		err = p.create(ctx, s, name, nil)
	}
	if err != nil {
		return err
	}
	if e.Sends && !e.namespace().Feed.On() {
		set := &adminv1.NamespaceSettings{FeedMs: new(uint64(defaultFeed.Milliseconds()))}
		if err := s.changed(ctx)(s.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: e.Namespace, Settings: set})); err != nil {
			return err
		}
		p.term.Sayf("%s: namespace %s now keeps its changes for %s", s.name, e.Namespace, display.DurationText(defaultFeed))
	}
	e.NamespaceID = e.namespace().ID
	e.opposite.Route, err = s.admit(ctx, &e.Link)
	if e.opposite.Route.Token != "" && e.opposite.at.t.Settings.Access != topology.AccessOn {
		p.term.Warn("access is not on in %s, so its clients can find the token with which it reads namespace %s of %s", e.Name, e.Namespace, s.name)
	}
	return err
}

func (p *plan) create(ctx context.Context, s *side, name string, settings *adminv1.NamespaceSettings) error {
	err := s.changed(ctx)(s.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: settings}))
	if err == nil {
		p.term.Sayf("%s: created namespace %s", s.name, name)
	}
	return err
}

// replace swaps a namespace with an empty one.
func (p *plan) replace(ctx context.Context, s *side, ns *topology.Namespace) error {
	aside, settings := fmt.Sprintf("%.30s-replaced-%s", ns.Name, topology.EpochString(s.t.Epoch)), s.t.SettingsLike(ns).Proto()
	settings.FeedMs = new(uint64(ns.Feed.Keep.Milliseconds()))
	if err := p.create(ctx, s, aside, settings); err != nil {
		return err
	}
	err := s.changed(ctx)(s.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: aside, To: ns.Name, Swap: true}))
	if err == nil {
		p.term.Sayf("%s: the former records of %s are in %s until you drop it", s.name, ns.Name, aside)
	}
	return err
}

// install gives a cluster its ends.
func (p *plan) install(ctx context.Context, s *side) error {
	var added, replaced []topology.Link
	for _, e := range p.endsAt(s) {
		if added = append(added, e.Link); e.replaces != nil {
			replaced = append(replaced, *e.replaces)
		}
	}
	return s.change(ctx, added, replaced)
}

// change adds some links, and removes others with their users.
func (s *side) change(ctx context.Context, added, removed []topology.Link) error {
	request := &adminv1.ChangeLinksRequest{Add: topology.Convert(added, topology.Link.Proto), Remove: ids(removed)}
	err := s.changed(ctx)(s.Leader().ChangeLinks(ctx, request))
	for i := 0; i < len(removed) && err == nil; i++ {
		err = s.dismiss(ctx, &removed[i])
	}
	return err
}
