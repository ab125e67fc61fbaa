package ring

import (
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
)

// maxUnspread is how many sharded namespaces a plan names.
const maxUnspread = 3

// unspread returns lines that say why a new node may get its share of the slots, but no records or no writes of a namespace.
func unspread(t *topology.Topology, p *placement.Plan) (lines []string) {
	nodes := len(slices.DeleteFunc(slices.Clone(p.Nodes), func(n placement.PlannedNode) bool { return n.After == 0 }))
	var single, few []*topology.Namespace
	for i := range t.Namespaces {
		switch ns := &t.Namespaces[i]; {
		case ns.ReadOnly, t.Replacement(ns.ID) != nil, ns.Replaces != 0: // such as what a conversion has left, or is about to replace
		case ns.HasOnePartition():
			single = append(single, ns)
		case ns.IsSharded() && ns.Partition.Shards() < nodes:
			few = append(few, ns)
		}
	}
	lines = singlePartitionLines(t, single)
	for _, ns := range few[:min(len(few), maxUnspread)] {
		shards := ns.Partition.Shards()
		line := fmt.Sprintf("namespace %s has %d shards, so only %d of the %d nodes would run its writes", ns.Name, shards, shards, nodes)
		if empty := newNodesWithout(t, p, ns); len(empty) > 0 {
			line += fmt.Sprintf(", and %s would get none of its data", display.Enumeration(empty, "and"))
		}
		lines = append(lines, line)
		if command := view.ShardCommand(t, ns, nodes); command != "" {
			lines = append(lines, "to use all nodes, run this afterwards: "+command)
		}
	}
	if more := len(few) - maxUnspread; more > 0 {
		lines = append(lines, display.Plural(more, "more namespace")+" like these: see kvctl namespace ls")
	}
	return lines
}

func singlePartitionLines(t *topology.Topology, single []*topology.Namespace) (lines []string) {
	redis := slices.IndexFunc(single, (*topology.Namespace).IsKeyspace)
	switch {
	case len(single) == 0:
		return nil
	case len(single) == 1:
		lines = append(lines, fmt.Sprintf("namespace %s is one partition, so its data and load do not spread over more nodes", single[0].Name))
	default:
		lines = append(lines, fmt.Sprintf("%d namespaces, such as %s, are one partition each, so their data and load do not spread over more nodes",
			len(single), single[max(redis, 0)].Name))
	}
	if redis < 0 {
		return append(lines, fmt.Sprintf("to spread %s, choose another rule: see --partition in kvctl namespace set --help", single[0].Name))
	}
	return append(lines, fmt.Sprintf("to spread %s, run this afterwards: %s", single[redis].Name, view.ShardCommand(t, single[redis], 0)))
}

// newNodesWithout returns the names of the nodes that a plan adds, and to which it moves no replica of a sharded namespace.
func newNodesWithout(t *topology.Topology, p *placement.Plan, ns *topology.Namespace) (names []string) {
	vnodes, receives := t.VnodesOf(ns), map[uint64]bool{}
	for _, m := range p.Moves {
		if m.Slot < ns.N && slices.Contains(vnodes, m.Vnode) {
			receives[m.To] = true
		}
	}
	for _, n := range p.Nodes {
		if n.Before == 0 && n.After > 0 && !receives[n.ID] {
			names = append(names, n.Name)
		}
	}
	return names
}
