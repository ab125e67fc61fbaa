package topology

import (
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// WriteTargets returns the write targets of a vnode: the nodes that its writes in a namespace go to, in ascending order,
// including incoming and reporting nodes. stable is true while no slot of the vnode moves, the
// namespace's N and quorums do not change, and no copy is being filled.
func (t *Topology) WriteTargets(vnode uint32, ns *Namespace) (nodes []uint64, stable bool) {
	stable = ns.AlsoN == 0
	for i, s := range t.Slots(vnode, ns.Wide()) {
		stable = stable && t.Ring[vnode].Slots[i].Phase == Stable
		for _, w := range s.Write {
			if w != 0 && !slices.Contains(nodes, w) {
				nodes = append(nodes, w)
			}
		}
	}
	for _, c := range t.Copies(vnode, ns.ID) {
		stable = stable && c.State != Filling
		nodes = append(nodes, c.Node)
	}
	slices.Sort(nodes)
	return nodes, stable
}

// CertifiedFor returns what a GC certificate of a vnode must name: its write targets, and one more number that stands for the linked
// clusters. So a new term makes certificates void, as a new replica does.
func (t *Topology) CertifiedFor(vnode uint32, ns *Namespace) (endpoints []uint64, stable bool) {
	endpoints, stable = t.WriteTargets(vnode, ns)
	if term := t.Term(ns.ID); term != 0 && !mutant.On("link-keeps-certificates") {
		endpoints = append(endpoints, 1<<63|term)
	}
	return endpoints, stable
}
