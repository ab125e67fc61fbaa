package orchestrator

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// noteHealth returns the command that records which nodes have become healthy or unhealthy.
func noteHealth(s *clusterstate.State, v view) *topologyv1.Command {
	found := make(map[uint64]clusterstate.FoundHealth, len(s.Health))
	for _, h := range s.Health {
		found[h.Incarnation] = h
	}
	m := &topologyv1.FindHealth{}
	var names, what []string
	for i := range s.Topology.Nodes {
		n := &s.Topology.Nodes[i]
		state := v.state(n.Incarnation)
		if state == topologyv1.NodeHealth_STATE_UNSPECIFIED {
			continue
		}
		was, known := found[n.Incarnation]
		now := clusterstate.FoundHealth{Incarnation: n.Incarnation, Healthy: state == topologyv1.NodeHealth_STATE_HEALTHY, Reason: v.reason(n.Incarnation)}
		if known && was.Healthy == now.Healthy && (was.Reason == "") == (now.Reason == "") {
			continue // reasons contain the number of failures, which is not worth a record
		}
		m.Nodes = append(m.Nodes, now.Proto())
		names = append(names, n.Name)
		what = append(what, unambiguous(s.Topology, n)+" "+became(was, now, known, v.nowMillis))
	}
	if len(m.Nodes) == 0 {
		return nil
	}
	return command(s.Topology, "health", eventName(names), strings.Join(what, "; "),
		&topologyv1.Mutation{Kind: &topologyv1.Mutation_FindHealth{FindHealth: m}})
}

// unambiguous returns the name of a node, with its incarnation while a successor has the same name.
func unambiguous(t *topology.Topology, n *topology.Node) string {
	if slices.ContainsFunc(t.Nodes, func(other topology.Node) bool { return other.Name == n.Name && other.Incarnation != n.Incarnation }) {
		return fmt.Sprintf("%s, #%d,", n.Name, n.Incarnation)
	}
	return n.Name
}

// became describes how a node's health has changed.
func became(was, now clusterstate.FoundHealth, known bool, nowMillis int64) string {
	after := (time.Duration(nowMillis-was.SinceMillis) * time.Millisecond).Round(100 * time.Millisecond)
	switch {
	case !now.Healthy:
		return "is unhealthy: " + now.Reason
	case now.Reason != "" && known && !was.Healthy:
		return fmt.Sprintf("is back after %s, but has a problem: %s", after, now.Reason)
	case now.Reason != "": // it still counts as healthy, but it may have died a moment ago
		return "has a problem: " + now.Reason
	case known && !was.Healthy:
		return fmt.Sprintf("is healthy again after %s", after)
	}
	return "is healthy"
}

// eventName returns the name of an event's node, or "" if it has several.
func eventName(names []string) string {
	if slices.Sort(names); len(slices.Compact(names)) == 1 {
		return names[0]
	}
	return ""
}

// noteConditions returns the command that begins or ends a condition, if one has changed.
func noteConditions(s *clusterstate.State, v view) *topologyv1.Command {
	if !s.Topology.Formed() || !v.knows(s.Topology) {
		return nil
	}
	for _, c := range []struct{ kind, subject, text, over string }{
		// This comes before frozen, because it begins when frozen ends.
		{clusterstate.ConditionThaw, "recovery", thawing(s, v), "the extra time for unhealthy nodes is over"},
		{clusterstate.ConditionFrozen, "recovery", frozen(s.Topology, v), "few enough nodes are unhealthy: the orchestrators replace, launch and rebalance nodes again"},
		{clusterstate.ConditionRedundancy, "recovery", degraded(s.Topology, v), "every key has all its replicas again"},
	} {
		if cmd := condition(s, c.kind, c.subject, c.text, c.over); cmd != nil {
			return cmd
		}
	}
	if !v.operated {
		return condition(s, clusterstate.ConditionProvision, "provision", "", "the orchestrators no longer operate the chart")
	}
	return nil
}

// condition returns the command that sets the text of a condition, or ends the condition if the
// text is empty. It returns nil if nothing changes.
func condition(s *clusterstate.State, kind, subject, text, over string) *topologyv1.Command {
	if s.Condition(kind) == text {
		return nil
	}
	return command(s.Topology, subject, "", cmp.Or(text, over), &topologyv1.Mutation{Kind: &topologyv1.Mutation_SetCondition{
		SetCondition: &topologyv1.SetCondition{Kind: kind, Text: text},
	}})
}

// knows reports whether the health of every node with slots is known. A new leader decides nothing
// before it has probed all of them.
func (v view) knows(t *topology.Topology) bool {
	return !slices.ContainsFunc(t.Members(), func(n *topology.Node) bool {
		return v.state(n.Incarnation) == topologyv1.NodeHealth_STATE_UNSPECIFIED
	})
}

// frozen returns the reason why the leader begins nothing that could do harm, or "". If many nodes
// seem to be dead, the network or an overload is the more likely cause, and replacing nodes would
// make it worse.
func frozen(t *topology.Topology, v view) string {
	silent := func(n *topology.Node) bool { return v.unhealthy(n.Incarnation) && n.LostEpoch == 0 }
	if cut := t.CutOff(silent); len(cut) > 0 && !mutant.On("cut-region-replaced") {
		return fmt.Sprintf("region %s is cut off: no node is replaced, launched, ended or drained, and nothing rebalanced, until it is back", strings.Join(cut, ", "))
	}
	members := t.Members()
	var suspects []string
	for _, n := range members {
		if silent(n) { // people gave up the others, so they are really dead
			suspects = append(suspects, n.Name)
		}
	}
	limit := max(1, len(members)*3/10)
	if len(suspects) <= limit || mutant.On("freeze-ignored") {
		return ""
	}
	return fmt.Sprintf("%d of %d nodes are unhealthy (%s): no node is replaced, launched, ended or drained, and nothing rebalanced, while more than %d are",
		len(suspects), len(members), strings.Join(suspects, ", "), limit)
}

// thawing returns the condition that unhealthy nodes get more time because many more were unhealthy
// until recently, or "". When a network recovers, the nodes return one after the other. The last
// ones have been away for long, but are about to return.
func thawing(s *clusterstate.State, v view) string {
	t := s.Topology
	unhealthy := slices.ContainsFunc(t.Members(), func(n *topology.Node) bool { return v.unhealthy(n.Incarnation) })
	switch {
	case !unhealthy || t.Settings.ReplaceAfter == 0 || frozen(t, v) != "":
	case s.Condition(clusterstate.ConditionFrozen) != "":
		return fmt.Sprintf("many nodes were unhealthy until now: the remaining ones have another %s before they are replaced", t.Settings.ReplaceAfter)
	case grace(s, v) > 0:
		return s.Condition(clusterstate.ConditionThaw)
	}
	return ""
}

// grace is how much longer no node is considered dead, because many were unhealthy until recently.
func grace(s *clusterstate.State, v view) time.Duration {
	since, ok := s.ConditionSince(clusterstate.ConditionThaw)
	if !ok {
		return 0
	}
	return max(0, s.Topology.Settings.ReplaceAfter-time.Duration(v.nowMillis-since)*time.Millisecond)
}

// degraded says how few live replicas some vnodes have, or returns "" if all replicas are alive.
func degraded(t *topology.Topology, v view) string {
	n := t.LargestN()
	if worst := slices.Min(t.LiveReplicas(n, v.healthy)); worst < n {
		return fmt.Sprintf("some keys have only %d of %d replicas alive", worst, n)
	}
	return ""
}
