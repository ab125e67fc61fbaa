package topology

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// LinksNamespace is the conditional namespace in which the nodes keep the progress of links and standbys.
const LinksNamespace = "kvasir-links"

// ConflictsOf returns the name of the namespace for the values of another one that have lost a conflict.
func ConflictsOf(namespace string) string { return namespace + "-conflicts" }

// Link is this cluster's end of the link of a namespace with another cluster, its peer: see package clusterlink. The fields are those of
// topologyv1.Link.
type Link struct {
	ID              uint64
	Name, Namespace string
	NamespaceID     uint32
	Prefix          string
	Sends, Receives bool
	Peer            string
	Site, PeerSite  uint8
	Route           Route
	KeepConflicts   time.Duration
	Paused          bool
	GivenUp         string
	Term            uint64
}

// Route says how to reach another cluster. Commas separate the endpoints.
type Route struct{ Endpoints, Authority, Token string }

// Link returns the link with an identifier, or nil.
func (t *Topology) Link(id uint64) *Link {
	if i := slices.IndexFunc(t.Links, func(l Link) bool { return l.ID == id }); i >= 0 {
		return &t.Links[i]
	}
	return nil
}

// LinksOf yields the links of a namespace that were not given up.
func (t *Topology) LinksOf(namespace uint32) iter.Seq[*Link] {
	return func(yield func(*Link) bool) {
		for i := range t.Links {
			if l := &t.Links[i]; l.NamespaceID == namespace && l.GivenUp == "" && !yield(l) {
				return
			}
		}
	}
}

// Sources returns the links by which a namespace receives.
func (t *Topology) Sources(namespace uint32) []*Link {
	return slices.DeleteFunc(slices.Collect(t.LinksOf(namespace)), func(l *Link) bool { return !l.Receives })
}

// Site returns the site of this cluster among those that share a namespace, or 0 if that has no link.
func (t *Topology) Site(namespace uint32) uint8 {
	for l := range t.LinksOf(namespace) {
		return l.Site
	}
	return 0
}

// Linked reports whether a namespace has a link.
func (t *Topology) Linked(namespace uint32) bool { return t.Site(namespace) != 0 }

// Term returns the term that all links of a namespace have, or 0.
func (t *Topology) Term(namespace uint32) uint64 {
	for l := range t.LinksOf(namespace) {
		return l.Term
	}
	return 0
}

// Misses reports whether a link receives keys that are also linked with a third cluster, by a prefix, and that none of some direct links
// with that cluster covers. No cluster passes writes on.
func (l *Link) Misses(cluster, prefix string, direct []*Link) bool {
	shorter, longer := min(l.Prefix, prefix), max(l.Prefix, prefix)
	return l.Receives && strings.HasPrefix(longer, shorter) && !mutant.On("link-in-a-row") &&
		!slices.ContainsFunc(direct, func(s *Link) bool { return s.Peer == cluster && strings.HasPrefix(longer, s.Prefix) })
}

// WhyStopped returns why a link cannot continue without a person, or "".
func (t *Topology) WhyStopped(l *Link) string {
	switch ns := t.NamespaceByID(l.NamespaceID); {
	case l.GivenUp != "":
		return l.GivenUp
	case ns == nil:
		return fmt.Sprintf("namespace %s was dropped", l.Namespace)
	case ns.Name != l.Namespace && !mutant.On("link-ignores-swaps"):
		return fmt.Sprintf("namespace %s was swapped, and its linked records are now in %s", l.Namespace, ns.Name)
	}
	return ""
}

// CheckLinkable returns a *Refusal if a namespace cannot have a link.
func (ns *Namespace) CheckLinkable(receives bool) error {
	why := ""
	switch {
	case ns.Name == LinksNamespace:
		why = "has the progress of this cluster's links"
	case ns.Limits.Evict:
		return errEvictsLinked(ns)
	case ns.HasHeads():
		why = "is conditional and has partitions or collections, of which a link would show half-made changes: use kvctl standby add, or one cluster over three regions"
	case ns.Conditional && receives:
		why = "is conditional, and two clusters cannot agree on its writes while the link is cut: " +
			"use kvctl standby add, --one-way into an ordinary namespace, or one cluster over three regions"
	default:
		return nil
	}
	return Refuse(Precondition, "CANNOT_LINK", fmt.Sprintf("namespace %s %s", ns.Name, why), "namespace", ns.Name)
}

// CheckLink returns a *Refusal if a link cannot be added to those of a topology.
func (t *Topology) CheckLink(l *Link) error {
	ns := t.Namespace(l.Namespace)
	if ns == nil || ns.ID != l.NamespaceID {
		return ErrNamespaceNotFound(l.Namespace)
	}
	why := ""
	switch err := CheckName("link", l.Name); {
	case err != nil:
		why = err.Error()
	case l.ID == 0 || l.Site == 0 || l.PeerSite == 0 || l.Site == l.PeerSite || l.Route.Endpoints == "" || !l.Sends && !l.Receives:
		why = "a link needs an identifier, two different sites, endpoints and a direction"
	case len(l.Prefix) > MaxKeyBytes:
		why = fmt.Sprintf("the prefix has %d bytes: the limit is %d", len(l.Prefix), MaxKeyBytes)
	case l.Peer == t.ClusterID:
		why = l.Name + " is this cluster itself: name the context of another one"
	case l.Sends && (!ns.Feed.On() || ns.Feed.KeysOnly):
		why = fmt.Sprintf("namespace %s needs a feed with values", ns.Name)
	case slices.ContainsFunc(t.Links, func(o Link) bool { return o.Name == l.Name && o.NamespaceID == l.NamespaceID && o.Peer != l.Peer }):
		why = fmt.Sprintf("namespace %s has a link %s with another cluster: use kvctl link reset %[2]s", ns.Name, l.Name)
	case t.Linked(ns.ID) && t.Site(ns.ID) != l.Site:
		why = fmt.Sprintf("the links of namespace %s have changed meanwhile: try again", ns.Name)
	default:
		return cmp.Or(ns.CheckLinkable(l.Receives), t.checkUnpaired(ns, "be linked"))
	}
	return Refuse(Invalid, "CANNOT_LINK", why, "namespace", ns.Name)
}

// checkLinkedFeed refuses to take the feed away that a link reads.
func (t *Topology) checkLinkedFeed(ns *Namespace) error {
	for l := range t.LinksOf(ns.ID) {
		if l.Sends && (!ns.Feed.On() || ns.Feed.KeysOnly) {
			return Refuse(Precondition, "NAMESPACE_IN_USE",
				fmt.Sprintf("link %s needs the feed of namespace %s, with values: first run kvctl link rm %[1]s -n %[2]s", l.Name, ns.Name), "namespace", ns.Name)
		}
	}
	return nil
}

// checkLinksKeepState refuses to drop or rename the namespace in which links keep their progress.
func (t *Topology) checkLinksKeepState(names ...string) error {
	paired := func(ns Namespace) bool { return ns.Standby.Role != Unpaired }
	if !slices.Contains(names, LinksNamespace) || len(t.Links) == 0 && !slices.ContainsFunc(t.Namespaces, paired) {
		return nil
	}
	return Refuse(Precondition, "NAMESPACE_IN_USE", "namespace "+LinksNamespace+" has the progress of links and standbys: first remove them with kvctl link rm and kvctl standby rm",
		"namespace", LinksNamespace)
}

// LinkFromProto converts a link.
func LinkFromProto(pb *topologyv1.Link) Link {
	return Link{
		ID: pb.GetId(), Name: pb.GetName(), Namespace: pb.GetNamespace(), NamespaceID: pb.GetNamespaceId(), Prefix: string(pb.GetPrefix()),
		Sends: pb.GetSends(), Receives: pb.GetReceives(), Peer: pb.GetPeerClusterId(), Site: uint8(pb.GetSite()), PeerSite: uint8(pb.GetPeerSite()),
		Route:         Route{strings.Join(pb.GetEndpoints(), ","), pb.GetAuthority(), pb.GetToken()},
		KeepConflicts: time.Duration(pb.GetKeepConflictsMs()) * time.Millisecond, Paused: pb.GetPaused(), GivenUp: pb.GetGivenUp(), Term: pb.GetTerm(),
	}
}

// Proto converts a link to its wire form.
func (l Link) Proto() *topologyv1.Link {
	return &topologyv1.Link{
		Id: l.ID, Name: l.Name, Namespace: l.Namespace, NamespaceId: l.NamespaceID, Prefix: []byte(l.Prefix),
		Sends: l.Sends, Receives: l.Receives, PeerClusterId: l.Peer, Site: uint32(l.Site), PeerSite: uint32(l.PeerSite),
		Endpoints: strings.Split(l.Route.Endpoints, ","), Authority: l.Route.Authority, Token: l.Route.Token,
		KeepConflictsMs: uint64(l.KeepConflicts.Milliseconds()), Paused: l.Paused, GivenUp: l.GivenUp, Term: l.Term,
	}
}

// LinkFarBehind is the lag above which people are told. The alert KvasirLinkBehind has the same.
const LinkFarBehind = time.Minute

// The states of a link, as adminv1.LinkStatus names them.
const (
	LinkStarting = "starting"
	LinkCopying  = "copying"
	LinkRunning  = "running"
	LinkPaused   = "paused"
	LinkCut      = "cut"
	LinkStalled  = "stalled"
	LinkStopped  = "stopped"
)
