package topology

import (
	"cmp"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// This file says which namespaces grow with the cluster, and how far. docs/internals/adr/0081-automatic-n.md has the reasons.

// NChoice records whether somebody has chosen the N of a namespace. The numbers are those of the wire format.
//
// Most namespaces have no record, and Topology.HasAutomaticN infers it. Older software drops the record, and then computes another
// checksum. So a namespace gets one only if the inference would be wrong.
type NChoice uint8

const (
	NUnrecorded NChoice = iota
	NChosen
	NAutomatic
)

// HasAutomaticN reports whether nobody has chosen the N of a namespace.
func (t *Topology) HasAutomaticN(ns *Namespace) bool {
	if ns.NChoice != NUnrecorded {
		return ns.NChoice == NAutomatic
	}
	// These are the defaults that the cluster has had since its founding.
	return ns.N >= min(t.FoundingNodes, DefaultN) && ns.N <= DefaultN
}

// MaxAutomaticN returns the N at which growth ends.
func (t *Topology) MaxAutomaticN() int {
	return min(DefaultN, cmp.Or(t.Settings.Layout().Width(), DefaultN))
}

// AutomaticN returns the N that namespaces grow to with the nodes that have slots now.
func (t *Topology) AutomaticN() int { return min(t.MaxAutomaticN(), len(t.Members())) }

// LacksReplicas reports whether a namespace has an automatic N, and has still to grow to AutomaticN.
func (t *Topology) LacksReplicas(ns *Namespace) bool {
	return ns.N < DefaultN && t.HasAutomaticN(ns) && ns.N < t.AutomaticN()
}

// DefaultNChoice returns the record for a new namespace that has the default N.
func (t *Topology) DefaultNChoice(ns *Namespace) NChoice {
	if ns.N < DefaultN && !t.HasAutomaticN(ns) {
		return NAutomatic
	}
	return NUnrecorded
}

// nChoiceAfter returns the record of a namespace to which some settings have been applied.
func (t *Topology) nChoiceAfter(ns *Namespace, set NamespaceSettings) NChoice {
	switch {
	case set.AutomaticN:
		return NAutomatic
	case set.N == nil:
		return ns.NChoice
	case ns.NChoice != NUnrecorded:
		return NChosen
	case t.HasAutomaticN(ns) && t.FoundingNodes < DefaultN:
		return NChosen
	}
	return NUnrecorded // the inference is right, or N is 3 in a cluster that has no other automatic N
}

// Portable converts a namespace for use without its topology, as in a backup. If its N is less than DefaultN, then it was chosen only
// if the record says so.
func (t *Topology) Portable(ns *Namespace) *topologyv1.Namespace {
	pb := ns.Proto()
	pb.NChoice = topologyv1.NChoice(t.portableNChoice(ns))
	return pb
}

func (t *Topology) portableNChoice(ns *Namespace) NChoice {
	if ns.N < DefaultN && !t.HasAutomaticN(ns) {
		return NChosen
	}
	return ns.NChoice
}

// Growth returns the next change of a namespace that LacksReplicas. Usually that is its new N. But W=1 and R=1, for example, give strong
// reads only while N is 1. Such quorums first become majorities.
func (t *Topology) Growth(ns *Namespace) NamespaceSettings {
	goal := t.AutomaticN()
	for grown := *ns; grown.N < goal; {
		grown.N++
		if grown.Strength() < ns.Strength() {
			return NamespaceSettings{W: new(quorum.Majority.String()), R: new(quorum.Majority.String())}
		}
	}
	return NamespaceSettings{N: &goal}
}
