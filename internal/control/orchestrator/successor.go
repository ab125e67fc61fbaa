package orchestrator

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// successor returns the newest data directory with the name of an unhealthy node, if that is
// another one and healthy, or nil. The orchestrators admit a data directory only if the present
// node of its name is not healthy.
func successor(t *topology.Topology, incarnation uint64, v view) *topology.Node {
	n := t.Node(incarnation)
	if n == nil || n.Role != topology.Data || !v.unhealthy(incarnation) {
		return nil
	}
	newest := t.Resolve(n.Name)
	if newest == n || newest.Role != topology.Data || !v.healthy(newest.Incarnation) {
		return nil
	}
	return newest
}

// beginReplacing returns the command that begins to move slots from nodes to their successors, one
// slot of a vnode at a time.
func beginReplacing(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	b := batch{t: t}
	for i := range t.Ring {
		vnode := &t.Ring[i]
		moving := vnode.Moving()
		for j, s := range vnode.Slots {
			dead := s.Node
			if s.Phase == topology.WriteNewReadNone {
				dead = s.Incoming // the successor may have been replaced itself
			}
			if moving >= 0 && moving != j || s.Phase != topology.Stable && s.Phase != topology.WriteNewReadNone {
				continue
			}
			next := successor(t, dead, v)
			if next == nil || hasSlot(vnode, next.Incarnation) {
				continue
			}
			new := topology.Slot{Node: dead, Incoming: next.Incarnation, Phase: topology.WriteNewReadNone}
			if s.Phase != topology.Stable {
				if again, why := v.reassign(t, uint32(i), j, next.Incarnation); why == "" {
					new = again
				}
			}
			b.set(uint32(i), j, new)
			b.count(next.Name, fmt.Sprintf("#%d takes the place of #%d", next.Incarnation, dead))
			break
		}
	}
	return b.command("%s on %d vnodes: they are being filled from the other replicas")
}

func hasSlot(v *topology.Vnode, incarnation uint64) bool {
	return slices.ContainsFunc(v.Slots, func(s topology.Slot) bool { return s.Node == incarnation || s.Incoming == incarnation })
}

// removeReplaced returns the command that removes data directories which a newer one of their name
// has replaced on all their slots.
func removeReplaced(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	m := &topologyv1.RemoveNodes{}
	var what []string
	name := ""
	for i := range t.Nodes {
		n := &t.Nodes[i]
		newest := t.Resolve(n.Name)
		if newest == n || !v.healthy(newest.Incarnation) || t.HasDataOn(n.Incarnation) || awaited(s, n.Incarnation) {
			continue
		}
		m.Incarnations = append(m.Incarnations, n.Incarnation)
		what = append(what, fmt.Sprintf("#%d: #%d has taken its place", n.Incarnation, newest.Incarnation))
		name = n.Name
	}
	if len(what) == 0 {
		return nil
	}
	return command(t, "node", name, "removed "+strings.Join(what, ", "),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_RemoveNodes{RemoveNodes: m}})
}

// awaited reports whether the active operation still has a move to a node.
func awaited(s *clusterstate.State, incarnation uint64) bool {
	op := s.Active()
	return op != nil && slices.ContainsFunc(op.Moves, func(m clusterstate.Move) bool { return !m.Done && m.To == incarnation })
}

// batch collects changes of many vnodes for one command.
type batch struct {
	t    *topology.Topology
	m    topologyv1.SetVnodes
	name string
	// what describes the changes, without duplicates.
	what []string
}

func (b *batch) set(vnode uint32, slot int, s topology.Slot) {
	v := topology.Vnode{Slots: slices.Clone(b.t.Ring[vnode].Slots)}
	v.Slots[slot] = s
	b.m.Vnodes = append(b.m.Vnodes, &topologyv1.VnodeSlots{Vnode: vnode, Slots: topology.RingProto([]topology.Vnode{v})[0].GetSlots()})
}

// moved records how much was copied for the move that ends with the last change.
func (b *batch) moved(records, bytes uint64) {
	last := b.m.Vnodes[len(b.m.Vnodes)-1]
	last.MovedRecords, last.MovedBytes = records, bytes
}

func (b *batch) count(name, what string) {
	b.name = name
	if !slices.Contains(b.what, what) {
		b.what = append(b.what, what)
	}
}

// command returns the command, or nil if there are no changes. format gets the description and the
// number of vnodes.
func (b *batch) command(format string) *topologyv1.Command {
	if len(b.m.GetVnodes()) == 0 {
		return nil
	}
	return command(b.t, clusterstate.SubjectMove, b.name, fmt.Sprintf(format, strings.Join(b.what, ", "), len(b.m.GetVnodes())),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetVnodes{SetVnodes: &b.m}})
}

// replacing reports whether a slot moves or a data directory is being replaced by another one of
// its name.
func replacing(t *topology.Topology) bool {
	if t == nil || !t.Formed() {
		return false
	}
	return moving(t) || slices.ContainsFunc(t.Nodes, func(n topology.Node) bool {
		return n.Role == topology.Data && t.Resolve(n.Name).Incarnation != n.Incarnation
	})
}

// moving reports whether a slot moves.
func moving(t *topology.Topology) bool {
	return slices.ContainsFunc(t.Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 })
}
