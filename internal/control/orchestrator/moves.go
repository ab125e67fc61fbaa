package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// changeRing returns the next command for the moving slots and the active operation, or nil. The
// topology and the nodes' status show how far everything is, so any leader can continue.
func changeRing(s *clusterstate.State, v view) *topologyv1.Command {
	for _, step := range []func(*clusterstate.State, view) *topologyv1.Command{advance, beginReplacing, refillStranded, beginMoves, changeNamespace, endOperation, removeReplaced, trim} {
		if cmd := step(s, v); cmd != nil {
			return cmd
		}
	}
	return nil
}

// changing reports whether a slot moves or is about to.
func changing(s *clusterstate.State) bool {
	return s != nil && (s.Active() != nil || replacing(s.Topology))
}

// advance returns the command that puts every moving slot into its next phase that can go there.
func advance(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	b := batch{t: t}
	for i := range t.Ring {
		j := t.Ring[i].Moving()
		if j < 0 {
			continue
		}
		vnode := uint32(i)
		old := t.Ring[i].Slots[j]
		next, _ := nextPhase(s, vnode, j, v)
		if next == old {
			continue
		}
		b.set(vnode, j, next)
		switch {
		case next.Phase != topology.Stable:
			b.count(t.NodeName(next.Incoming), fmt.Sprintf("%s to #%d: %s", t.NodeName(old.Node), next.Incoming, next.Phase))
		case next.Node == old.Node:
			b.count(t.NodeName(next.Node), fmt.Sprintf("#%d stays", next.Node))
		default:
			f := filling(t, vnode, j, v)
			b.moved(f.GetRecords(), f.GetBytes())
			b.count(t.NodeName(next.Node), fmt.Sprintf("#%d has been filled and votes", next.Node))
		}
	}
	return b.command("%s on %d vnodes")
}

// nextPhase returns a moving slot in its next phase. If the slot stays as it is, it returns what it
// waits for.
func nextPhase(s *clusterstate.State, vnode uint32, slot int, v view) (_ topology.Slot, waitsFor string) {
	t := s.Topology
	cur := t.Ring[vnode].Slots[slot]
	in := func(phase topology.Phase) topology.Slot {
		next := cur
		next.Phase = phase
		return next
	}
	stay := topology.Slot{Node: cur.Node, Phase: topology.Stable}
	done := topology.Slot{Node: cur.Incoming, Phase: topology.Stable}
	undo := aborted(s, vnode, slot) || successor(t, cur.Incoming, v) != nil
	// Neither node of the slot can be used any longer.
	lost := v.gone(t, cur.Node) && (v.dead(t, cur.Incoming) || undo && v.gone(t, cur.Incoming))
	switch cur.Phase {
	case topology.WriteBothReadOld:
		if undo && !v.gone(t, cur.Node) {
			// If this is not the first phase of the move, reads have used the new node before. None
			// may still be on its way there when writes go only to the old node.
			if t.Ring[vnode].ChangedEpoch > cur.Since {
				if why := barrier(t, vnode, slot, cur.Node, v); why != "" {
					return cur, why
				}
			}
			return stay, ""
		}
		complete := filling(t, vnode, slot, v).GetComplete() && !lost
		if !complete && v.gone(t, cur.Node) {
			return in(topology.WriteNewReadNone), ""
		}
		if !complete && !mutant.On("advance-unfilled") {
			return cur, fillingWaits(t, vnode, slot, v)
		}
		if why := barrier(t, vnode, slot, cur.Incoming, v); why != "" {
			return cur, why
		}
		return in(topology.WriteBothReadNew), ""
	case topology.WriteBothReadNew:
		if undo && !v.gone(t, cur.Node) || lost {
			return in(topology.WriteBothReadOld), ""
		}
		if why := barrier(t, vnode, slot, cur.Incoming, v); why != "" {
			return cur, why
		}
		return done, ""
	case topology.WriteNewReadNone:
		// Only the new node has received the writes since, so it gets the slot even if the move is
		// aborted, unless it is lost itself.
		if aborted(s, vnode, slot) && v.gone(t, cur.Incoming) && cur.Incoming != cur.Node && v.healthy(cur.Node) {
			return v.reassign(t, vnode, slot, cur.Node)
		}
		if why := barrier(t, vnode, slot, cur.Incoming, v); why != "" {
			return cur, why
		}
		if !filling(t, vnode, slot, v).GetComplete() {
			return cur, fillingWaits(t, vnode, slot, v)
		}
		return done, ""
	}
	return cur, ""
}

// aborted reports whether the move of a slot is being undone.
func aborted(s *clusterstate.State, vnode uint32, slot int) bool {
	op := s.Active()
	return op != nil && op.State == clusterstate.Aborting && slices.ContainsFunc(op.Moves, func(m clusterstate.Move) bool {
		return m.Vnode == vnode && m.Slot == slot && !m.Done
	})
}

// barrier returns why the next change of a vnode has to wait, or "". It waits until no quorum of an
// epoch before the vnode's last change can be reached any longer. For that, these nodes must have
// applied the last change and completed their requests of older epochs:
//
//   - the node that reads are about to use,
//   - every node that the leader considers alive, and
//   - for every namespace that uses the slot, all nodes of N−q+1 slots, where q is a majority. A slot
//     whose old node is considered dead counts only if that node has applied the change, too.
//
// Without the last rule, nodes that the leader considers dead, but which still reach each other,
// can serve a read by an old quorum and miss a write that the new nodes have acknowledged:
// TestBarrierSchedules shows the schedule, and that none exists with all three rules.
func barrier(t *topology.Topology, vnode uint32, slot int, endpoint uint64, v view) string {
	ring := &t.Ring[vnode]
	epoch := ring.ChangedEpoch
	if v.epoch(endpoint) < epoch {
		return fmt.Sprintf("%s has not applied epoch %s yet", t.NodeName(endpoint), topology.EpochString(epoch))
	}
	if why := allApplied(t, epoch, v); why != "" || mutant.On("advance-on-live-nodes") {
		return why
	}
	for _, ns := range t.Widths() {
		if slot < ns.Wide() {
			if why := quorumsApplied(t, ns, vnode, 1<<slot, epoch, majority, v); why != "" {
				return why
			}
		}
	}
	return ""
}

func majority(n int) int { return quorum.Majority.Need(n) }

// quorumsApplied returns the reason why too few slots of a namespace's vnode have applied an epoch,
// or "". N−q+1 slots must have, and while N changes, that holds for both numbers of slots. If its
// quorums have places, it also holds within each region that has one of the changing slots.
func quorumsApplied(t *topology.Topology, ns *topology.Namespace, vnode uint32, changing quorum.Set, epoch uint64, q func(n int) int, v view) string {
	applied := quorum.First(ns.Wide()).Where(func(j int) bool {
		slot, s := t.Ring[vnode].Slots[j], t.Slots(vnode, ns.Wide())[j]
		old := slot.Phase != topology.WriteNewReadNone || t.Node(slot.Node) != nil && hasApplied(t, slot.Node, epoch, v)
		return old && hasApplied(t, s.Write[0], epoch, v) && hasApplied(t, s.Write[1], epoch, v)
	})
	why := ""
	check := func(slots quorum.Set, where string) {
		if have, want := (applied & slots).Len(), slots.Len()-q(slots.Len())+1; have < want && why == "" {
			why = fmt.Sprintf("%d replicas of namespace %s%s have applied epoch %s, and %d must have", have, ns.Name, where, topology.EpochString(epoch), want)
		}
	}
	for _, n := range []int{ns.N, cmp.Or(ns.AlsoN, ns.N)} {
		check(quorum.First(n), "")
		for region, slots := range ns.Layout.Regions(n) {
			// The only slot of a region could never be replaced if it had to apply the change.
			exempt := slots.Len() == 1 && (changing == slots || slots.Where(func(j int) bool { return v.dead(t, t.Ring[vnode].Slots[j].Node) }) != 0)
			if ns.Placed() && slots&changing != 0 && !exempt && !mutant.On("barrier-over-all-regions") {
				check(slots, " in region "+region)
			}
		}
	}
	return why
}

// allApplied returns which live node has not applied an epoch, or "".
func allApplied(t *topology.Topology, epoch uint64, v view) string {
	for i := range t.Nodes {
		if inc := t.Nodes[i].Incarnation; !v.unhealthy(inc) && v.epoch(inc) < epoch {
			return fmt.Sprintf("%s has not applied epoch %s yet", t.Nodes[i].Name, topology.EpochString(epoch))
		}
	}
	return ""
}

// hasApplied reports whether a node has applied an epoch. That is also true for no node, and for one
// that people gave up for lost, which no longer answers.
func hasApplied(t *topology.Topology, incarnation, epoch uint64, v view) bool {
	return incarnation == 0 || v.epoch(incarnation) >= epoch || t.Lost(incarnation)
}

// filling returns how far the incoming node of a slot is filled, or nil.
func filling(t *topology.Topology, vnode uint32, slot int, v view) *adminv1.Filling {
	s := t.Ring[vnode].Slots[slot]
	return v.filling(s.Incoming, vnode, 0, s.Since)
}

// filling returns what a node reports about a vnode that it was assigned in an epoch, or nil. namespace is 0 for a slot,
// which holds all namespaces.
func (v view) filling(node uint64, vnode, namespace uint32, since uint64) *adminv1.Filling {
	for _, f := range v.status(node).GetFillings() {
		if f.GetVnode() == vnode && f.GetNamespaceId() == namespace && f.GetAssignedEpoch() == since {
			return f
		}
	}
	return nil
}

// beingFilled is what a move waits for that only takes its time.
const beingFilled = "it is being filled"

func fillingWaits(t *topology.Topology, vnode uint32, slot int, v view) string {
	f := filling(t, vnode, slot, v)
	if inc := t.Ring[vnode].Slots[slot].Incoming; f == nil && v.epoch(inc) < t.Ring[vnode].ChangedEpoch {
		return fmt.Sprintf("%s has not applied epoch %s yet", t.NodeName(inc), topology.EpochString(t.Ring[vnode].ChangedEpoch))
	}
	return cmp.Or(f.GetWaitsFor(), beingFilled)
}

// beginMoves returns the command that begins the next moves of the active operation, one slot of a
// vnode at a time.
func beginMoves(s *clusterstate.State, v view) *topologyv1.Command {
	op := s.Active()
	if op == nil || op.State != clusterstate.Running {
		return nil
	}
	t := s.Topology
	busy := map[uint64]int{}
	for i := range t.Ring {
		if j := t.Ring[i].Moving(); j >= 0 {
			busy[t.Ring[i].Slots[j].Node]++
			busy[t.Ring[i].Slots[j].Incoming]++
		}
	}
	b := batch{t: t}
	clusterstate.Begin(op.Moves, busy, func(m clusterstate.Move) (topology.Slot, bool) {
		next, why := firstPhase(op, t, m, v)
		return next, why == ""
	}, func(i int, next topology.Slot) {
		b.set(op.Moves[i].Vnode, op.Moves[i].Slot, next)
		b.count(t.NodeName(next.Incoming), fmt.Sprintf("%s to %s", t.NodeName(next.Node), t.NodeName(next.Incoming)))
	})
	return b.command(fmt.Sprintf("operation %d moves ", op.ID) + "%s on %d vnodes")
}

// firstPhase returns a slot in the first phase of its move, or what the move waits for.
func firstPhase(op *clusterstate.Operation, t *topology.Topology, m clusterstate.Move, v view) (_ topology.Slot, waitsFor string) {
	vnode := &t.Ring[m.Vnode]
	cur := vnode.Slots[m.Slot]
	stranded := v.abandoned(t, m.Vnode, m.Slot)
	if vnode.Moving() >= 0 && !stranded && !mutant.On("two-transitions") {
		return topology.Slot{}, "another slot of the vnode is moving"
	}
	next := topology.Slot{Node: cur.Node, Incoming: m.To, Phase: topology.WriteBothReadOld}
	if n := t.Node(m.To); n != nil {
		next.Incoming = t.Resolve(n.Name).Incarnation // the node may have lost its disk meanwhile
	}
	switch {
	case !v.healthy(next.Incoming):
		return next, t.NodeName(next.Incoming) + " is not healthy"
	case v.disk(next.Incoming).Low():
		return next, t.NodeName(next.Incoming) + diskShortage
	case stranded && (next.Incoming == cur.Node || !hasSlot(vnode, next.Incoming)):
		return v.reassign(t, m.Vnode, m.Slot, next.Incoming)
	case hasSlot(vnode, next.Incoming):
		return next, t.NodeName(next.Incoming) + " has a slot of the vnode"
	case v.gone(t, next.Node), v.unhealthy(next.Node) && (op.Kind == kindReplace || op.Kind == kindRecover):
		next.Phase = topology.WriteNewReadNone
	case !v.healthy(next.Node):
		return next, t.NodeName(next.Node) + " is not healthy"
	}
	return next, ""
}

// kindReplace is the kind of operations that replace a node, which may be dead, by another one.
const kindReplace = "replace"

// endOperation returns the command that ends the active operation once all its moves are done, or
// undone.
func endOperation(s *clusterstate.State, v view) *topologyv1.Command {
	op := s.Active()
	if op == nil {
		return nil
	}
	end := &topologyv1.SteerOperation{Id: op.ID, State: topologyv1.Operation_STATE_DONE}
	what := []string{fmt.Sprintf("operation %d is done: %s", op.ID, op.Title)}
	mutations := []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: end}}}
	switch {
	case op.OfNamespace():
		ns := s.Topology.NamespaceByID(op.Namespace)
		switch {
		case ns != nil && (ns.AlsoN != 0 || op.State == clusterstate.Paused || op.State == clusterstate.Running && !op.Reached(ns)):
			return nil
		case op.State == clusterstate.Aborting:
			end.State = topologyv1.Operation_STATE_ABORTED
			what[0] = fmt.Sprintf("operation %d is aborted: %s", op.ID, op.Title)
		}
	case op.State == clusterstate.Running && op.Left() == 0 && !reports(s.Topology, op):
		remove := &topologyv1.RemoveNodes{}
		for _, inc := range op.Remove {
			// A node that has got slots since is not removed.
			if s.Topology.Node(inc) != nil && !s.Topology.HasDataOn(inc) {
				remove.Incarnations = append(remove.Incarnations, inc)
				what = append(what, fmt.Sprintf("%s, #%d, has left", s.Topology.NodeName(inc), inc))
			}
		}
		if cmd, wait := endDrained(s, op, remove.Incarnations, v); wait {
			return cmd
		}
		if len(remove.Incarnations) > 0 {
			mutations = append(mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_RemoveNodes{RemoveNodes: remove}})
			if v.provisions {
				mutations = append(mutations, endRemoved(s, op, remove.Incarnations)...)
			}
		}
	case op.State == clusterstate.Aborting && !slices.ContainsFunc(op.Moves, func(m clusterstate.Move) bool {
		slot := s.Topology.Ring[m.Vnode].Slots[m.Slot]
		return !m.Done && slot.Phase != topology.Stable && !v.stranded(s.Topology, slot) && !v.starved(s.Topology, m.Vnode, m.Slot)
	}):
		end.State = topologyv1.Operation_STATE_ABORTED
		what[0] = fmt.Sprintf("operation %d is aborted: %s", op.ID, op.Title)
		for _, inc := range op.Remove {
			if v.operated && s.Topology.Node(inc) != nil && endOf(s, inc) != nil { // its disk is being deleted, so it must not get slots again
				remove := &topologyv1.RemoveNodes{Incarnations: []uint64{inc}}
				mutations = append(mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_RemoveNodes{RemoveNodes: remove}})
			}
		}
	default:
		return nil
	}
	return command(s.Topology, "operation", fmt.Sprint(op.ID), strings.Join(what, "; "), mutations...)
}

// reports returns whether a node that an operation removes still has copies for reports.
func reports(t *topology.Topology, op *clusterstate.Operation) bool {
	return slices.ContainsFunc(op.Remove, func(inc uint64) bool {
		n := t.Node(inc)
		return n != nil && n.Role == topology.Reporting && t.HasDataOn(inc)
	})
}

// observeOperation returns an operation with the progress of its moves.
func observeOperation(s *clusterstate.State, op *clusterstate.Operation, v view) *adminv1.ObservedOperation {
	out := &adminv1.ObservedOperation{Operation: op.Proto()}
	if op.State.Ended() {
		return out
	}
	if op.OfNamespace() {
		out.Moving = observeNamespace(s.Topology, op, v)
		return out
	}
	begun := map[uint32]bool{}
	for _, m := range op.Moves {
		if m.Done || begun[m.Vnode] {
			continue
		}
		begun[m.Vnode] = true
		slot := s.Topology.Ring[m.Vnode].Slots[m.Slot]
		p := &adminv1.MoveProgress{Move: m.Proto(), Phase: topologyv1.Phase(slot.Phase)}
		if slot.Phase == topology.Stable {
			if _, p.WaitsFor = firstPhase(op, s.Topology, m, v); p.WaitsFor == "" {
				continue // it can begin, but other moves come first
			}
		} else {
			f := filling(s.Topology, m.Vnode, m.Slot, v)
			p.Records, p.Bytes = f.GetRecords(), f.GetBytes()
			_, p.WaitsFor = nextPhase(s, m.Vnode, m.Slot, v)
			p.Filling = p.WaitsFor == beingFilled
		}
		out.Moving = append(out.Moving, p)
	}
	return out
}
