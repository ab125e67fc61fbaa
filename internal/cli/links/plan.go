package links

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// plan makes links. It checks all that it can before it changes anything, and can be run again after a failure.
type plan struct {
	term *terminal.Terminal
	own  *side
	keep string
	// resets replaces links that work, too. setsConflicts changes KeepConflicts of those that stay.
	resets, setsConflicts bool

	peers []*side
	ends  []*end
}

// end is one end of a planned link.
type end struct {
	topology.Link
	at       *side
	opposite *end
	// exists is set if the link is only renewed. Otherwise it may replace another one.
	exists   bool
	replaces *topology.Link
	// emptied is set if the namespace begins without its records.
	emptied bool
}

func (p *plan) endsAt(s *side) []*end {
	return slices.DeleteFunc(slices.Clone(p.ends), func(e *end) bool { return e.at != s })
}

// run makes links, which are given by their ends in the own cluster.
func (p *plan) run(ctx context.Context, wanted []topology.Link) error {
	for _, l := range wanted {
		if err := p.include(ctx, l); err != nil {
			return err
		}
	}
	for _, step := range []func(context.Context, *end) error{p.checkNamespace, p.checkMesh, p.chooseSite, p.chooseRecords, p.prepare} {
		for _, e := range p.ends {
			if err := step(ctx, e); err != nil {
				return err
			}
		}
	}
	// The own cluster comes last and gets all its links at once, so none of its peers has its records before all can get them.
	for _, s := range append(p.peers, p.own) {
		if err := p.install(ctx, s); err != nil {
			return err
		}
	}
	return nil
}

func refuse(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, "CANNOT_LINK", format, args...)
}

// include adds both ends of a link.
func (p *plan) include(ctx context.Context, l topology.Link) error {
	peer, err := p.peer(ctx, l.Name)
	if err != nil {
		return err
	}
	here := &end{at: p.own, Link: topology.Link{
		ID: rand.Uint64() | 1, Name: peer.name, Peer: peer.t.ClusterID, Namespace: l.Namespace, Prefix: l.Prefix,
		Sends: l.Sends, Receives: l.Receives, KeepConflicts: l.KeepConflicts,
	}}
	there := &end{at: peer, opposite: here, Link: here.Link}
	here.opposite, there.Name, there.Peer, there.Sends, there.Receives = there, p.own.name, p.own.t.ClusterID, l.Receives, l.Sends
	here.replaces, there.replaces = here.predecessor(), there.predecessor()
	p.ends = append(p.ends, here, there)
	if a, b := here.replaces, there.replaces; !p.resets && a != nil && b != nil && a.ID == b.ID && p.own.t.WhyStopped(a)+peer.t.WhyStopped(b) == "" {
		if a.Prefix != l.Prefix || a.Sends != l.Sends || a.Receives != l.Receives {
			return refuse("link %s of namespace %s has another prefix or direction: give the same ones, or remove it first", a.Name, a.Namespace)
		}
		for _, e := range []*end{here, there} {
			if e.Link, e.exists, e.replaces = *e.replaces, true, nil; p.setsConflicts {
				e.KeepConflicts = l.KeepConflicts
			}
		}
	}
	for _, e := range []*end{here, there} {
		if e.replaces != nil && e.replaces.Peer != e.Peer && !p.resets {
			return refuse("in %s, link %s of namespace %s is with another cluster: run kvctl --context %[1]s link reset %[2]s", e.at.name, e.Name, e.Namespace)
		}
	}
	return nil
}

func (p *plan) peer(ctx context.Context, name string) (*side, error) {
	if i := slices.IndexFunc(p.peers, func(s *side) bool { return s.name == name }); i >= 0 {
		return p.peers[i], nil
	}
	peer, err := p.own.other(ctx, name)
	if err != nil {
		return nil, err
	}
	for _, s := range append(p.peers, p.own) {
		if s.t.ClusterID == peer.t.ClusterID {
			return nil, refuse("%s is the same cluster as %s: name the context of another one", name, s.name)
		}
	}
	p.peers = append(p.peers, peer)
	return peer, cmp.Or(p.own.checkOperator(ctx), peer.checkOperator(ctx))
}

// checkOperator returns an error unless the user may operate the cluster.
func (s *side) checkOperator(ctx context.Context) error {
	_, err := s.Leader().GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	return s.named(err)
}

// predecessor returns the link that has the place of an end now, or nil.
func (e *end) predecessor() *topology.Link {
	for _, l := range e.at.t.Links {
		if l.Namespace == e.Namespace && (l.Peer == e.Peer || l.Name == e.Name) {
			return &l
		}
	}
	return nil
}

// namespace returns nil if it has to be created.
func (e *end) namespace() *topology.Namespace { return e.at.t.Namespace(e.Namespace) }

func (p *plan) checkNamespace(_ context.Context, e *end) error {
	ns, other := e.namespace(), e.opposite.namespace()
	if name := topology.ConflictsOf(e.Namespace); e.KeepConflicts > 0 {
		if kept := e.at.t.Namespace(name); topology.CheckName("namespace", name) != nil || kept != nil && kept.Conditional {
			return refuse("conflicts cannot be kept in %s: %s must be a valid name, and not that of a conditional namespace", e.at.name, name)
		}
	}
	switch {
	case ns == nil && (other == nil || !e.Receives):
		return e.at.named(topology.ErrNamespaceNotFound(e.Namespace))
	case ns == nil:
		return nil
	case e.Sends && ns.Feed.KeysOnly:
		return refuse("the feed of namespace %s keeps no values in %s, and a link needs them: see kvctl namespace set", ns.Name, e.at.name)
	case other != nil && ns.Partition != other.Partition:
		return refuse("namespace %s has the partition rule %s in %s, and %s in %s: a link needs the same", ns.Name, ns.Partition, e.at.name, other.Partition, e.Name)
	}
	return e.at.named(ns.CheckLinkable(e.Receives))
}

// linksAfter returns the links that the namespace of an end has in its cluster in the end: the planned ones, and the others.
func (p *plan) linksAfter(e *end) (planned, others []*topology.Link) {
	if ns := e.namespace(); ns != nil {
		others = slices.Collect(e.at.t.LinksOf(ns.ID))
	}
	for _, o := range p.endsAt(e.at) {
		if o.Namespace == e.Namespace {
			planned, others = append(planned, &o.Link), slices.DeleteFunc(others, func(l *topology.Link) bool { return l.Peer == o.Peer || l.Name == o.Name })
		}
	}
	return planned, others
}

// checkMesh refuses links after which a cluster would lack writes, since none is passed on: those in a row or in a circle.
func (p *plan) checkMesh(_ context.Context, e *end) error {
	if !e.Receives {
		return nil
	}
	missing := func(from, through, to string) error {
		return refuse("%s would lack the writes of %s, which %s does not pass on: namespace %s also needs a link from %[2]s to %[1]s. "+
			"Run kvctl link add in the cluster that joins, and name all others", to, from, through, e.Namespace)
	}
	here, there := slices.Concat(p.linksAfter(e)), slices.Concat(p.linksAfter(e.opposite))
	sources := slices.DeleteFunc(slices.Clone(here), func(l *topology.Link) bool { return !l.Receives })
	targets := slices.DeleteFunc(slices.Clone(there), func(l *topology.Link) bool { return !l.Sends })
	for _, before := range there {
		if before.Receives && before.Peer != e.opposite.Peer && e.Misses(before.Peer, before.Prefix, sources) {
			return missing(before.Name, e.Name, e.at.name)
		}
	}
	for _, after := range here {
		if after.Sends && after.Peer != e.Peer && e.Misses(after.Peer, after.Prefix, targets) {
			return missing(e.Name, e.at.name, after.Name)
		}
	}
	return nil
}

// chooseSite keeps the site that a namespace has, or takes one that none of the linked clusters has.
func (p *plan) chooseSite(_ context.Context, e *end) error {
	taken := []uint8{0}
	for _, o := range p.ends {
		for _, l := range slices.Concat(p.linksAfter(o)) {
			if taken = append(taken, l.Site, l.PeerSite); o.at == e.at && o.Namespace == e.Namespace {
				e.Site = cmp.Or(e.Site, l.Site)
			}
		}
	}
	// It depends on the cluster, so that clusters which have other links already seldom have the same.
	for i, first := 0, crc32.ChecksumIEEE([]byte(e.at.t.ClusterID)); e.Site == 0 && i < 256; i++ {
		if site := uint8(first) + uint8(i); !slices.Contains(taken, site) {
			e.Site = site
		}
	}
	if e.opposite.PeerSite = e.Site; e.Site == e.PeerSite {
		return refuse("the versions of %s and %s cannot be told apart: remove the links of one of them, and add them all in one command", e.at.name, e.Name)
	}
	return nil
}

// chooseRecords decides whether the records of an end stay.
func (p *plan) chooseRecords(ctx context.Context, e *end) error {
	_, others := p.linksAfter(e)
	switch own := e.at == p.own; {
	case e.exists || e.namespace() == nil:
	case p.keep == "" && e.replaces != nil:
		return refuse("link %s of namespace %s has stopped in %s: say whose records stay, with --keep ours, theirs or both", e.Name, e.Namespace, e.at.name)
	case p.keep == "" && own && e.mayHaveRecords(ctx) && e.opposite.mayHaveRecords(ctx):
		return refuse("namespace %s has records or recent deletions in both %s and %s, or you may not read it: say whose records stay, with --keep ours, theirs or both",
			e.Namespace, e.at.name, e.Name)
	case p.keep == keepBoth && own && cmp.Or(e.replaces, e.opposite.replaces) != nil:
		return p.term.Confirm(fmt.Sprintf("Records of %s that only one of %s and %s has deleted may return. Continue?", e.Namespace, e.at.name, e.Name))
	case p.keep == keepOurs && !own, p.keep == keepTheirs && own:
		if e.Prefix != "" || !e.Receives || len(others) > 0 {
			return refuse("namespace %s of %s cannot be replaced: that needs a link without a prefix that leads there, and no links that the command "+
				"does not name. Swap it with an empty one, and use --keep both. Do not delete its records: the deletions would be replicated", e.Namespace, e.at.name)
		}
		e.emptied = !slices.ContainsFunc(p.endsAt(e.at), func(o *end) bool { return o.emptied && o.Namespace == e.Namespace })
		if e.emptied {
			return p.term.Confirm(fmt.Sprintf("In %s, namespace %s will be empty at first, and is then filled from %s. Continue?", e.at.name, e.Namespace, e.Name))
		}
	}
	return nil
}

func (e *end) mayHaveRecords(ctx context.Context) bool {
	if e.namespace() == nil {
		return false
	}
	c, err := e.at.OpenClient(ctx, e.at.Timeout)
	if err != nil {
		return true
	}
	defer c.Close()
	records, more, err := c.ScanPage(ctx, client.Range{Prefix: []byte(e.Prefix), Limit: 1, KeysOnly: true}, nil, client.Namespace(e.Namespace), clientopt.NodePages())
	return len(records)+len(more) > 0 || err != nil || e.Sends && e.mayHaveTombstones(ctx)
}

// mayHaveTombstones is for a namespace that looks empty. Its tombstones would delete older records of the other cluster.
func (e *end) mayHaveTombstones(ctx context.Context) bool {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(16)
	for v := uint32(0); v < e.at.t.Vnodes && ctx.Err() == nil; v++ {
		group.Go(func() error {
			request := &adminv1.ExplainCollectionRequest{Namespace: e.Namespace, Target: &adminv1.ExplainCollectionRequest_Vnode{Vnode: v}}
			resp, err := adminv1.NewRepairServiceClient(e.at).ExplainCollection(ctx, request)
			if slices.ContainsFunc(resp.GetReplicas(), func(r *adminv1.CollectionReplica) bool { return r.GetDeadRecords() > 0 }) {
				return errors.New("the vnode has dead records")
			}
			return err
		})
	}
	return group.Wait() != nil
}
