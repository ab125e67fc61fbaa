package clusterstate

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// checkNamespaceStep returns an error if a namespace's N, W and R must not change in this way.
//
// Invariant QuorumsIntersect: during a change, writes need quorums of both numbers of slots, or
// both quorums, so that they intersect reads of either. Reads switch only after the writes of the
// old quorum have been copied to enough of the new one's slots.
func checkNamespaceStep(old, next *topology.Namespace) error {
	type setting struct {
		n    int
		w, r quorum.Spec
	}
	was, is := setting{old.N, old.W, old.R}, setting{next.N, next.W, next.R}
	wasAlso, isAlso := setting{old.AlsoN, old.AlsoW, old.AlsoR}, setting{next.AlsoN, next.AlsoW, next.AlsoR}
	swapped := setting{old.AlsoN, old.AlsoW.Or(old.W), old.AlsoR.Or(old.R)}
	swappedAlso := setting{old.N, old.W, old.R}
	if old.AlsoN != old.N {
		swappedAlso.w, swappedAlso.r = quorum.Spec{}, quorum.Spec{}
	}
	begins := wasAlso == setting{} && isAlso != setting{} && was == is && (next.AlsoN > next.N) == (next.Change == topology.Widening) && (next.AlsoN < next.N) == (next.Change == topology.Narrowing)
	swaps := is == swapped && isAlso == swappedAlso && next.Change == old.Change
	ends := wasAlso != setting{} && isAlso == setting{} && was == is
	switch {
	case old.Conditional != next.Conditional, old.Partition != next.Partition, old.ShardVnodes != next.ShardVnodes:
	case was == is && wasAlso == isAlso && old.Change == next.Change, begins, swaps, ends:
		return nil
	case wasAlso == setting{} && isAlso == setting{} && was.n == is.n && old.ChangesAtOnce(next.W, next.R):
		return nil
	}
	return topology.Refuse(topology.Precondition, "BAD_STEP", fmt.Sprintf("namespace %s cannot go from N=%d W=%s R=%s, also N=%d W=%s R=%s, to N=%d W=%s R=%s, also N=%d W=%s R=%s",
		old.Name, old.N, old.W, old.R, old.AlsoN, old.AlsoW, old.AlsoR, next.N, next.W, next.R, next.AlsoN, next.AlsoW, next.AlsoR), "namespace", old.Name)
}

func (d *draft) createNamespace(c *topologyv1.CreateNamespace) error {
	ns, err := topology.NamespaceFromProto(c.GetNamespace())
	if err != nil {
		return topology.Refuse(topology.Invalid, "BAD_NAMESPACE", err.Error())
	}
	if d.Topology.Namespace(ns.Name) != nil {
		return topology.ErrNamespaceExists(ns.Name)
	}
	if err := d.Topology.CheckShardVnodes(&ns); err != nil {
		return err
	}
	ns.ID = d.nextNamespace
	d.nextNamespace++
	ns.ChangedEpoch = d.Topology.Epoch
	if ns.Feed.On() {
		ns.Feed.Since, ns.Feed.FromCreation = d.Topology.Epoch, true
	}
	d.Topology.AddNamespace(ns)
	d.result.Namespace = &ns
	d.changed = true
	return nil
}

// NamespaceMutations returns the mutations that change a namespace. If its NChoice changes, they turn another setting over and back.
func NamespaceMutations(from, to *topology.Namespace) (all []*topologyv1.Mutation) {
	update := func(ns topology.Namespace) {
		all = append(all, &topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
	}
	if to.NChoice != from.NChoice {
		other := *to
		other.Hints = !from.Hints
		update(other)
	}
	update(*to)
	return all
}

func (d *draft) updateNamespace(u *topologyv1.UpdateNamespace) error {
	ns, err := topology.NamespaceFromProto(u.GetNamespace())
	if err != nil {
		return topology.Refuse(topology.Invalid, "BAD_NAMESPACE", err.Error())
	}
	i, err := d.namespaceIndex(ns.ID)
	if err != nil {
		return err
	}
	old := d.Topology.Namespaces[i]
	d.result.Namespace = &old
	if err := checkNamespaceStep(&old, &ns); err != nil {
		return err
	}
	if ns.ChangedEpoch = old.ChangedEpoch; ns.CopierTerm == NewTerm {
		ns.CopierTerm = d.Topology.Epoch
	}
	switch {
	case ns.AlsoN == 0:
		ns.Since = 0
	case old.AlsoN == 0:
		ns.Since = d.Topology.Epoch
	default:
		ns.Since = old.Since
	}
	switch {
	case ns.Feed.On() && old.Feed.On():
		ns.Feed.Since, ns.Feed.FromCreation = old.Feed.Since, old.Feed.FromCreation
	case ns.Feed.On():
		ns.Feed.Since, ns.Feed.FromCreation = d.Topology.Epoch, false
	}
	// Orchestrators of the previous release drop NChoice. All orchestrators must count the same epochs, so
	// NChoice changes only together with another field: see NamespaceMutations.
	choice := cmp.Or(ns.NChoice, old.NChoice)
	ns.NChoice = old.NChoice
	if ns == old {
		return nil
	}
	ns.NChoice = choice
	ns.ChangedEpoch = d.Topology.Epoch
	d.Topology.Namespaces = slices.Clone(d.Topology.Namespaces)
	d.Topology.Namespaces[i] = ns
	d.changed = true
	return nil
}

func (d *draft) dropNamespace(u *topologyv1.DropNamespace, change *topologyv1.Change) error {
	i, err := d.namespaceIndex(u.GetId())
	if err != nil {
		return err
	}
	d.dropGrants(d.Topology.Namespaces[i], change)
	d.Topology.Namespaces = slices.Delete(slices.Clone(d.Topology.Namespaces), i, i+1)
	d.dropCopies(u.GetId())
	d.changed = true
	return nil
}

func (d *draft) namespaceIndex(id uint32) (int, error) {
	i := slices.IndexFunc(d.Topology.Namespaces, func(ns topology.Namespace) bool { return ns.ID == id })
	if i < 0 {
		return 0, topology.Refuse(topology.NotFound, "NAMESPACE_NOT_FOUND", fmt.Sprintf("there is no namespace with identifier %d", id))
	}
	return i, nil
}
