package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// This file has the loop that lets namespaces with an automatic N grow with the cluster, one after the other.

const (
	// growthPause leaves time to begin another operation, after a growth was aborted for its sake or an N was lowered for it.
	growthPause = 10 * time.Second
	// growthRetry is the pause after a person has aborted a growth, or a disk was too small for it.
	growthRetry = time.Hour
)

// growNamespaces returns the command that begins the next growth, or that says why none begins.
func growNamespaces(s *clusterstate.State, v view) *topologyv1.Command {
	t := s.Topology
	if changing(s) || !v.knows(t) {
		return nil
	}
	lacking := lackingReplicas(t)
	if i := slices.IndexFunc(lacking, func(ns *topology.Namespace) bool { return chosenBeforeUpgrade(s, ns) }); i >= 0 {
		chosen := *lacking[i]
		chosen.NChoice = topology.NChosen
		what := fmt.Sprintf("N stays %d, because the history shows that it was chosen", chosen.N)
		return command(t, "namespace", chosen.Name, what, clusterstate.NamespaceMutations(lacking[i], &chosen)...)
	}
	var cmd *topologyv1.Command
	obstacle := ""
	if len(lacking) > 0 {
		cmd, obstacle = nextGrowth(s, v, lacking)
	}
	return cmp.Or(condition(s, clusterstate.ConditionReplicas, "namespace", obstacle, "nothing keeps namespaces from getting more replicas any longer"), cmd)
}

// lackingReplicas returns the namespaces that have to grow, those with the fewest replicas first.
func lackingReplicas(t *topology.Topology) (lacking []*topology.Namespace) {
	goal := t.AutomaticN()
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; ns.N < goal && t.HasAutomaticN(ns) {
			lacking = append(lacking, ns)
		}
	}
	slices.SortStableFunc(lacking, func(a, b *topology.Namespace) int { return cmp.Compare(a.N, b.N) })
	return lacking
}

// nextGrowth returns the command that begins the growth of one of some namespaces. If there is none, obstacle is a sentence for people,
// unless the wait is short or kvctl health names its cause anyway.
func nextGrowth(s *clusterstate.State, v view, lacking []*topology.Namespace) (_ *topologyv1.Command, obstacle string) {
	t := s.Topology
	for _, n := range t.Members() {
		if !v.healthy(n.Incarnation) || !v.fresh(n.Incarnation) {
			return nil, ""
		}
		if v.disk(n.Incarnation).Low() {
			return nil, fmt.Sprintf("no replicas are added while %s%s: free some, or add a node", n.Name, diskShortage)
		}
	}
	if op := abortedGrowth(s, v, func(op *clusterstate.Operation) bool { return op.Failure == "" }); op != nil {
		return nil, fmt.Sprintf("no replicas are added for an hour, because operation %d was aborted: "+
			"to add them now, or to keep N as it is, use kvctl namespace set NAME --n", op.ID)
	}
	if slices.ContainsFunc(s.Operations, func(op clusterstate.Operation) bool {
		madeWay := op.FollowsCluster() && (op.State == clusterstate.Aborted || !op.IsGrowth())
		return madeWay && v.nowMillis-op.EndedMillis < growthPause.Milliseconds()
	}) {
		return nil, ""
	}
	if goal := t.AutomaticN(); t.Settings.Regions != "" && goal > len(t.Ring[0].Slots) { // a region may have too few nodes
		if _, err := widen(t, placement.Members(t), goal); err != nil {
			return nil, "no replicas are added: " + err.Error()
		}
	}
	for _, ns := range lacking {
		cmd, why := beginGrowth(s, v, ns)
		if cmd != nil {
			return cmd, ""
		}
		obstacle = cmp.Or(obstacle, why)
	}
	return nil, obstacle
}

// beginGrowth returns the command that takes a namespace a step towards its automatic N, or a sentence that says why there is none.
func beginGrowth(s *clusterstate.State, v view, ns *topology.Namespace) (_ *topologyv1.Command, obstacle string) {
	t := s.Topology
	if op := abortedGrowth(s, v, func(op *clusterstate.Operation) bool {
		return op.Namespace == ns.ID && strings.HasSuffix(op.Failure, diskShortage)
	}); op != nil {
		return nil, fmt.Sprintf("namespace %s gets no more replicas for an hour, because they did not fit on the disks in operation %d: "+
			"add disk space or a node, or keep its N with kvctl namespace set %[1]s --n %[3]d", ns.Name, op.ID, ns.N)
	}
	if s.Pair(ns.Name).GetSwitching() {
		return nil, ""
	}
	set := t.Growth(ns)
	next, wanted, _, err := t.ChangedNamespace(ns.Name, set, false)
	if err != nil {
		return nil, fmt.Sprintf("no replicas are added yet: %s", err)
	}
	known, err := checkReplicasFit(t, ns, wanted.N, v, v.held)
	if !known {
		return nil, "" // the nodes are being asked
	}
	if err != nil {
		return nil, fmt.Sprintf("namespace %s gets no more replicas, because they would not fit on the disks: "+
			"add disk space or a node, or keep its N with kvctl namespace set %[1]s --n %d", ns.Name, ns.N)
	}
	next.NChoice = ns.NChoice
	what := fmt.Sprintf("grows with the cluster: the number of replicas goes from %d to %d", ns.N, wanted.N)
	if set.N == nil {
		what = fmt.Sprintf("grows with the cluster: W=%s and R=%s first become quorum, because reads could miss writes with more replicas", ns.W, ns.R)
	}
	cmd := command(t, "namespace", ns.Name, what, clusterstate.NamespaceMutations(ns, &next)...)
	if op := operationTo(&next, &wanted); op != nil {
		op.Title += clusterstate.WithTheCluster
		cmd.Mutations = append(cmd.Mutations, &topologyv1.Mutation{Kind: &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op}}})
	}
	return cmd, ""
}

// abortedGrowth returns a growth that was aborted within growthRetry and meets a condition, or nil.
func abortedGrowth(s *clusterstate.State, v view, meets func(*clusterstate.Operation) bool) *clusterstate.Operation {
	for i := range s.Operations {
		op := &s.Operations[i]
		recent := v.nowMillis-op.EndedMillis < growthRetry.Milliseconds()
		if op.IsGrowth() && op.State == clusterstate.Aborted && recent && meets(op) {
			return op
		}
	}
	return nil
}

// stopGrowth returns the command that aborts a growth which cannot end. Until then writes need the new replicas, too, and no dead node
// can be replaced.
func stopGrowth(s *clusterstate.State, v view) *topologyv1.Command {
	op := s.Active()
	if op == nil || !op.IsGrowth() || op.State == clusterstate.Aborting {
		return nil
	}
	t := s.Topology
	for _, n := range t.Members() {
		switch {
		case v.gone(t, n.Incarnation) || v.dead(t, n.Incarnation):
			return abortGrowth(t, op, n.Name+" is down")
		case v.fresh(n.Incarnation) && v.disk(n.Incarnation).Low():
			return abortGrowth(t, op, n.Name+diskShortage)
		}
	}
	return nil
}

func abortGrowth(t *topology.Topology, op *clusterstate.Operation, why string) *topologyv1.Command {
	steer := &topologyv1.SteerOperation{Id: op.ID, State: topologyv1.Operation_STATE_ABORTING, Failure: why}
	return command(t, "operation", fmt.Sprint(op.ID), fmt.Sprintf("operation %d is aborted, and is repeated later: %s", op.ID, why),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: steer}})
}

// chosenBeforeUpgrade reports whether the history proves that a person has chosen the N of a namespace, although older orchestrators
// have not recorded that.
// REQUIRES: ns.N is less than the default N of a new namespace.
func chosenBeforeUpgrade(s *clusterstate.State, ns *topology.Namespace) bool {
	if ns.NChoice != topology.NUnrecorded {
		return false
	}
	for _, op := range slices.Backward(s.Operations) {
		if op.Kind == clusterstate.KindReplicas && op.Namespace == ns.ID && op.State == clusterstate.Done {
			return !op.FollowsCluster() && op.TargetN == ns.N && strings.HasPrefix(op.Title, "N of namespace")
		}
	}
	// If no slot has moved since the namespace was created, then the default N was greater at that time, too.
	for _, c := range slices.Backward(s.History) {
		if c.Subject == clusterstate.SubjectMove || s.Topology.Settings.Regions != "" { // regions change the default
			return false
		}
		if c.Subject == "namespace" && (c.Name == ns.Name || strings.HasSuffix(c.What, " "+ns.Name)) {
			if strings.HasPrefix(c.What, "created") {
				return c.Name == ns.Name && strings.HasPrefix(c.What, fmt.Sprintf("created: %d replica", ns.N))
			}
			if strings.HasPrefix(c.What, "renamed") || strings.HasPrefix(c.What, "has changed places") {
				return false
			}
		}
	}
	return false
}
