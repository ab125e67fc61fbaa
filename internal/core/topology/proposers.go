package topology

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
)

// Proposers returns the slots of a key in a conditional namespace, in the order in which their nodes are asked to run its rounds. Those in
// Namespace.ProposerRegion come first. Nodes and clients skip the ones that they take for dead, and need not agree.
func (t *Topology) Proposers(ns *Namespace, key []byte) []quorum.Slot {
	if ns.ShardVnodes != "" {
		return t.ShardProposers(ns)[ns.Partition.ShardOf(key)]
	}
	return t.regionFirst(ns, t.Slots(t.VnodeOf(ns, key), ns.N))
}

// regionFirst returns some slots with those in Namespace.ProposerRegion first.
func (t *Topology) regionFirst(ns *Namespace, slots []quorum.Slot) []quorum.Slot {
	if ns.ProposerRegion == "" {
		return slots
	}
	rank := func(s quorum.Slot) int {
		if t.RegionOf(s.Read) == ns.ProposerRegion {
			return 0
		}
		return 1
	}
	return slices.SortedStableFunc(slices.Values(slots), func(a, b quorum.Slot) int { return rank(a) - rank(b) })
}

// checkProposers returns a refusal if the settings for rounds do not fit the namespace.
func (ns *Namespace) checkProposers() error {
	refuse := func(field, format string, args ...any) error {
		return Refuse(Invalid, "BAD_PROPOSER", fmt.Sprintf(format, args...), "field", field)
	}
	switch region := ns.ProposerRegion; {
	case region == "":
	case !ns.Conditional:
		return refuse("proposer_region", "namespace %s is not conditional, so each region coordinates its own writes: leave --proposer-region out", ns.Name)
	case ns.Layout.IsZero():
		return refuse("proposer_region", "the replicas of namespace %s are not spread over regions, so none can propose: use --proposer-region any", ns.Name)
	case ns.Layout.Slots(region, ns.N) == 0:
		return refuse("proposer_region", "namespace %s has no replicas in region %q: choose one of %s with --proposer-region, or any", ns.Name, region, ns.Layout.Names(quorum.First(ns.N)))
	}
	return nil
}

// HasOnePartition reports whether all keys of a namespace share a partition, and so a vnode.
func (ns *Namespace) HasOnePartition() bool {
	_, single := ns.Partition.OfRange(nil, nil)
	return single
}
