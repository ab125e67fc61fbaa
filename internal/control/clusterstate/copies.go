package clusterstate

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// copyStep is a change of a copy's state. 0 means that there is no copy.
type copyStep struct{ from, to topology.CopyState }

// copySteps are the allowed steps. The value is true if nodes must refuse requests of earlier
// epochs after the step: a copy that is filled or joins reads enough slots only after they have
// completed the requests which did not know of it.
//
// Invariant ExactReports: a copy is in sync only after it has joined, and leaves that state only
// through Evicting, in which the leader waits until its lease has expired.
var copySteps = map[copyStep]bool{
	{0, topology.Filling}:                true,
	{topology.Filling, topology.Behind}:  false,
	{topology.Behind, topology.Filling}:  true, // it has lost its records
	{topology.Behind, topology.Joining}:  true,
	{topology.Joining, topology.InSync}:  false,
	{topology.Joining, topology.Behind}:  false, // it has had no lease
	{topology.InSync, topology.Evicting}: false,
	{topology.Evicting, topology.Behind}: false,
	{topology.Filling, 0}:                false,
	{topology.Behind, 0}:                 false,
}

// setCopies changes the states of copies, each by one step.
func (d *draft) setCopies(m *topologyv1.SetCopies) error {
	seen := map[uint32][]topology.Copy{}
	for _, pb := range m.GetChanges() {
		i, next := pb.GetVnode(), topology.CopyFromProto(pb.GetCopy())
		if int(i) >= len(d.Topology.Ring) {
			return topology.Refuse(topology.Invalid, "UNKNOWN_VNODE", fmt.Sprintf("vnode %d does not exist: the ring has %d", i, len(d.Topology.Ring)), "vnode", i)
		}
		if slices.ContainsFunc(seen[i], func(o topology.Copy) bool { return topology.CompareCopies(o, next) == 0 }) {
			return topology.Refuse(topology.Invalid, "COPY_TWICE", fmt.Sprintf("the copy of vnode %d on node #%d is given twice", i, next.Node), "vnode", i)
		}
		seen[i] = append(seen[i], next)
		if err := d.stepCopy(i, next); err != nil {
			return err
		}
	}
	return nil
}

// stepCopy changes the state of a copy by one step.
func (d *draft) stepCopy(vnode uint32, next topology.Copy) error {
	v := &d.Topology.Ring[vnode]
	at, known := slices.BinarySearchFunc(v.Copies, next, topology.CompareCopies)
	from := topology.CopyState(0)
	if known {
		from = v.Copies[at].State
	}
	if from == next.State {
		return nil
	}
	fenced, allowed := copySteps[copyStep{from, next.State}]
	if !allowed {
		return topology.Refuse(topology.Precondition, "BAD_STEP", fmt.Sprintf("vnode %d: the copy for reports on node #%d cannot change from %q to %q", vnode, next.Node, orNone(from), orNone(next.State)), "vnode", vnode)
	}
	if next.State == topology.Joining {
		if ns := d.Topology.NamespaceByID(next.Namespace); ns == nil || !ns.Reporting.Waits() {
			return topology.Refuse(topology.Precondition, "REPORTING_NEVER_WAITS", fmt.Sprintf("writes of namespace #%d do not wait for copies", next.Namespace), "vnode", vnode)
		}
	}
	next.Since = d.Topology.Epoch
	changed := topology.Vnode{Slots: v.Slots, ChangedEpoch: v.ChangedEpoch, Copies: slices.Clone(v.Copies)}
	switch {
	case next.State == 0:
		changed.Copies = slices.Delete(changed.Copies, at, at+1)
	case known:
		changed.Copies[at] = next
	default:
		changed.Copies = slices.Insert(changed.Copies, at, next)
	}
	if fenced {
		changed.ChangedEpoch = d.Topology.Epoch
	}
	*v = changed
	d.changed = true
	return nil
}

// orNone names a state, or returns none if there is no copy.
func orNone(s topology.CopyState) string {
	if s == 0 {
		return "none"
	}
	return s.String()
}

// dropCopies removes all copies of a dropped namespace.
func (d *draft) dropCopies(namespace uint32) {
	for i := range d.Topology.Ring {
		v := &d.Topology.Ring[i]
		of := func(c topology.Copy) bool { return c.Namespace == namespace }
		if slices.ContainsFunc(v.Copies, of) {
			*v = topology.Vnode{Slots: v.Slots, ChangedEpoch: v.ChangedEpoch, Copies: slices.DeleteFunc(slices.Clone(v.Copies), of)}
		}
	}
}

// evicted returns the copies of a vnode for a new generation. Leases that the previous generation
// has granted may still be valid, and a copy that was joining may have been in sync in the end, so
// both are evicted.
func evicted(copies []topology.Copy, epoch uint64) []topology.Copy {
	copies = slices.Clone(copies)
	for i := range copies {
		if copies[i].State.Awaited() {
			copies[i].State, copies[i].Since = topology.Evicting, epoch
		}
	}
	return copies
}
