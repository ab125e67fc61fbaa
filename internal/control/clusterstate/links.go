package clusterstate

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// setLinks replaces the links. A namespace whose sources change begins a new term.
func (d *draft) setLinks(m *topologyv1.SetLinks) {
	t, before := d.Topology, &topology.Topology{Links: d.Topology.Links}
	t.Links = topology.Convert(m.GetLinks(), topology.LinkFromProto)
	sameLink := func(a, b *topology.Link) bool { return a.ID == b.ID }
	for i := range t.Links {
		l := &t.Links[i]
		sameSources := slices.EqualFunc(before.Sources(l.NamespaceID), t.Sources(l.NamespaceID), sameLink) || mutant.On("link-keeps-term")
		if l.Term = before.Term(l.NamespaceID); l.Term == 0 || !sameSources {
			l.Term = t.Epoch
		}
	}
	d.changed = d.changed || !slices.Equal(before.Links, t.Links)
	d.fenceTerms(before)
}

// renewTerms makes linked clusters copy all records again, so that they bring back what this one has lost.
func (d *draft) renewTerms() {
	t, before := d.Topology, &topology.Topology{Links: d.Topology.Links}
	t.Links = slices.Clone(t.Links)
	for i := range t.Links {
		t.Links[i].Term = t.Epoch
	}
	d.fenceTerms(before)
}

// fenceTerms makes replicas refuse the requests of earlier terms.
func (d *draft) fenceTerms(before *topology.Topology) {
	t := d.Topology
	t.Namespaces = slices.Clone(t.Namespaces)
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; t.Term(ns.ID) != before.Term(ns.ID) {
			ns.ChangedEpoch = t.Epoch
		}
	}
}
