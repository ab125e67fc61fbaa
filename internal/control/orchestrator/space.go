package orchestrator

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// This file keeps operations within the disk space of the nodes. The DESIGN.md of package space has the rules.

const (
	// diskShortage ends the failure of an operation for which a disk was too small.
	diskShortage = " has too little free disk space"
	// shortageRetry is how long the leader moves no slots to a node after such a failure. The estimate was wrong then, and would begin
	// the same operation again as soon as the abort has freed the space.
	shortageRetry = 10 * time.Minute
)

// liveStatus returns the status of a node, or nil unless it is healthy.
func (v view) liveStatus(incarnation uint64) *adminv1.NodeStatus {
	if !v.healthy(incarnation) {
		return nil
	}
	return v.status(incarnation)
}

func (v view) disk(incarnation uint64) space.Disk { return space.DiskOf(v.liveStatus(incarnation)) }

func (v view) disks(t *topology.Topology) *space.Cluster { return space.Of(t, v.liveStatus) }

// tooSmall returns a node that lacks the disk space for its part of an assignment, or nil if the leader may begin the moves.
func tooSmall(s *clusterstate.State, next placement.Assignment, disks *space.Cluster, v view) *topology.Node {
	if mutant.On("moves-ignore-space") {
		return nil
	}
	t := s.Topology
	demand := placement.DemandOf(disks, placement.Moves(placement.Of(t), next))
	if shortages := disks.Shortages(demand); len(shortages) > 0 {
		return shortages[0].Node
	}
	for i := range t.Nodes {
		n := &t.Nodes[i]
		if _, receives := demand[n.Incarnation]; receives && ranOutOfSpace(s, n, v) {
			return n
		}
	}
	return nil
}

// ranOutOfSpace reports whether a ring change was aborted within shortageRetry because of a node's disk.
func ranOutOfSpace(s *clusterstate.State, n *topology.Node, v view) bool {
	return slices.ContainsFunc(s.Operations, func(op clusterstate.Operation) bool {
		recent := v.nowMillis-op.EndedMillis < shortageRetry.Milliseconds()
		return recent && len(op.Moves) > 0 && op.Failure == n.Name+diskShortage
	})
}

// checkMovesFit refuses moves that people have planned if they do not fit.
func checkMovesFit(t *topology.Topology, moves []*topologyv1.Move, v view) error {
	var planned []clusterstate.Move
	for _, m := range moves {
		if int(m.GetVnode()) < len(t.Ring) { // the state machine refuses the others
			planned = append(planned, clusterstate.Move{Vnode: m.GetVnode(), From: m.GetFrom(), To: m.GetTo()})
		}
	}
	disks := v.disks(t)
	return disks.Check(placement.DemandOf(disks, planned))
}

// checkReplicasFit returns an error if the replicas do not fit that a namespace lacks for another N. It calls measure only if they would
// not fit as replicas of all data, because measuring asks every node. known is false if measure has returned nil.
func checkReplicasFit(t *topology.Topology, ns *topology.Namespace, n int, v view, measure func() placement.Holdings) (known bool, _ error) {
	disks := v.disks(t)
	check := func(held placement.Holdings) error {
		plan, err := placement.PlanReplicas(t, ns, n, held)
		if err != nil {
			return nil // the operation waits for more nodes, and says so
		}
		return disks.Check(plan.Demand(disks))
	}
	if n <= ns.N || check(nil) == nil {
		return true, nil
	}
	held := measure()
	if held == nil {
		return false, nil
	}
	return true, check(held)
}

// checkNFits refuses a greater N for a namespace if the replicas do not fit. If a node cannot be measured, the change begins, and
// stopForSpace aborts it if need be.
func (o *Orchestrator) checkNFits(ctx context.Context, t *topology.Topology, name string, n *int) error {
	ns := t.Namespace(name)
	if ns == nil || n == nil {
		return nil
	}
	_, err := checkReplicasFit(t, ns, *n, o.health.view(), func() placement.Holdings {
		held, _ := o.measure(ctx, t)
		return held
	})
	return err
}

// stopForSpace returns the command that aborts an operation which has been waiting for disk space for too long, or nil. While the
// operation waits, its unfinished copies take space and receive writes, and no other operation can add a node or replace a dead one.
func stopForSpace(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	for i := range s.Operations {
		op := &s.Operations[i]
		if op.State != clusterstate.Running && op.State != clusterstate.Paused {
			continue
		}
		for j := range t.Nodes {
			n := &t.Nodes[j]
			if !v.disk(n.Incarnation).Exhausted() || !copiesTo(t, op, n) {
				continue
			}
			failure := n.Name + diskShortage
			steer := &topologyv1.SteerOperation{Id: op.ID, State: topologyv1.Operation_STATE_ABORTING, Failure: failure}
			return command(t, "operation", fmt.Sprint(op.ID), fmt.Sprintf("operation %d is aborted: %s; add a node or disk space", op.ID, failure),
				&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: steer}})
		}
	}
	return nil
}

// copiesTo reports whether an operation still has to copy data to a node.
func copiesTo(t *topology.Topology, op *clusterstate.Operation, n *topology.Node) bool {
	addsReplicas := op.Kind == clusterstate.KindReplicas && op.TargetN > op.FromN
	if addsReplicas || op.Kind == clusterstate.KindConvert {
		return n.Role == topology.Data && t.HasDataOn(n.Incarnation)
	}
	return slices.ContainsFunc(op.Moves, func(m clusterstate.Move) bool { return !m.Done && m.To == n.Incarnation })
}

// starved reports whether a slot has lost its old node, and its new node lacks the disk space to be filled. Such a move cannot be
// undone, because the old node has missed writes. An abort leaves the slot as it is, and refillStranded finds another node for it.
func (v view) starved(t *topology.Topology, vnode uint32, slot int) bool {
	s := t.Ring[vnode].Slots[slot]
	if s.Phase != topology.WriteNewReadNone || mutant.On("abort-waits-for-space") {
		return false
	}
	return v.disk(s.Incoming).Exhausted() && !filling(t, vnode, slot, v).GetComplete()
}

// othersCurrent reports whether the other replicas of a vnode are healthy, and no hints wait for them. Only then may a starved slot
// leave its node, which is alive and may be the only one to have acknowledged a write.
func (v view) othersCurrent(t *topology.Topology, vnode uint32, slot int) bool {
	for j, other := range t.Ring[vnode].Slots {
		if j != slot && (!v.healthy(other.Node) || v.hasHintsFor(t, other.Node)) {
			return false
		}
	}
	return true
}

func (v view) hasHintsFor(t *topology.Topology, target uint64) bool {
	for i := range t.Nodes {
		for _, backlog := range v.liveStatus(t.Nodes[i].Incarnation).GetHints() {
			if backlog.GetTarget() == target && backlog.GetCount() > 0 {
				return true
			}
		}
	}
	return false
}
