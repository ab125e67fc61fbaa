package view

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// assessReplicas finds the namespaces with an automatic N that have fewer replicas than the nodes allow.
// REQUIRES: d.Namespaces and d.Spares are set.
func (v *Cluster) assessReplicas(d *HealthDoc) {
	t := v.Topology
	goal := t.AutomaticN()
	// A cluster of one node can do no better until it has another one.
	unusedNode := goal == 1 && t.MaxAutomaticN() > 1 && len(d.Spares) > 0
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		if t.HasAutomaticN(ns) && (ns.N < goal || (ns.N == 1 && unusedNode)) {
			d.Namespaces[i].LacksReplicas, d.lacksReplicas = true, true
		}
	}
	if !d.lacksReplicas {
		return
	}
	d.remarks = append(d.remarks, Alike(d.Namespaces, func(ns *NamespaceHealthDoc) []string {
		switch {
		case !ns.LacksReplicas:
			return nil
		case unusedNode:
			return []string{"each key has only 1 replica, and would be lost with its node; more are added once other nodes hold data"}
		case ns.N == 1:
			return []string{fmt.Sprintf("each key has only 1 replica, and would be lost with its node; the orchestrators raise N to %d", goal)}
		}
		return []string{fmt.Sprintf("each key has only %s, and needs all of them; the orchestrators raise N to %d", display.Plural(ns.N, "replica"), goal)}
	})...)
	for _, c := range v.Conditions {
		if c.GetKind() == clusterstate.ConditionReplicas {
			d.remarks = append(d.remarks, c.GetText())
		}
	}
}

// GrowthNote says how a namespace grows with the cluster, or returns "" if it does not.
func GrowthNote(t *topology.Topology, ns *topology.Namespace) string {
	switch {
	case ns.N >= topology.DefaultN || ns.N >= t.MaxAutomaticN() || !t.HasAutomaticN(ns):
		return ""
	case t.LacksReplicas(ns):
		return fmt.Sprintf("N is growing to %d", t.AutomaticN())
	}
	return "N grows with the cluster"
}
