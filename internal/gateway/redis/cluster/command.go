package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// ErrDown is the reply of a node that has no ranges. Clients then ask another node.
const ErrDown = engine.Error("CLUSTERDOWN this node reaches no majority of the nodes that store the namespace: ask another node, and see kvctl health")

// subcommand is a subcommand of CLUSTER that Kvasir serves.
type subcommand struct {
	// arguments is how many words follow it.
	arguments int
	// needsRanges is set if it fails while the map has none.
	needsRanges bool
	reply       func(m *Map, arguments [][]byte) any
}

var subcommands = map[string]subcommand{
	"slots":     {needsRanges: true, reply: (*Map).slotsReply},
	"shards":    {needsRanges: true, reply: (*Map).shardsReply},
	"nodes":     {needsRanges: true, reply: (*Map).nodesReply},
	"info":      {reply: (*Map).infoReply},
	"myid":      {reply: (*Map).idReply},
	"myshardid": {reply: (*Map).idReply},
	"replicas":  {arguments: 1, reply: noReplicas},
	"slaves":    {arguments: 1, reply: noReplicas},
	"keyslot":   {arguments: 1, reply: func(_ *Map, arguments [][]byte) any { return partition.KeySlot(arguments[0]) }},
	"help":      {reply: help},
}

// unsupported says what to do instead of the other subcommands of Redis.
var unsupported = []struct{ subcommands, why string }{
	{"addslots addslotsrange delslots delslotsrange flushslots setslot migration", "slots follow the shards: change those with kvctl namespace set NAME --shards N"},
	{"meet forget replicate reset", "nodes join and leave through the orchestrators: use kvctl node"},
	{"failover", "no replica is ever promoted: to move clients to another node, stop the master's node"},
	{"bumpepoch set-config-epoch saveconfig links count-failure-reports", "the nodes have no cluster bus: see their state with kvctl health"},
	{"countkeysinslot getkeysinslot slot-stats", "keys are not indexed by slot: use SCAN or DBSIZE at the master, or kvctl top"},
}

// Reply returns the reply to CLUSTER.
// REQUIRES: args has the command's name, and at least one more word.
func (m *Map) Reply(args [][]byte) any {
	name := strings.ToLower(string(args[1][:min(len(args[1]), 128)]))
	sub, known := subcommands[name]
	switch {
	case !known:
		return unknownSubcommand(name)
	case len(args) != 2+sub.arguments:
		return engine.Errorf("ERR wrong number of arguments for 'cluster|%s' command", name)
	case sub.needsRanges && m.Ranges == nil:
		return ErrDown
	}
	return sub.reply(m, args[2:])
}

func unknownSubcommand(name string) engine.Error {
	for _, u := range unsupported {
		if slices.Contains(strings.Fields(u.subcommands), name) {
			return engine.Errorf("ERR unknown subcommand '%s': %s", name, u.why)
		}
	}
	return engine.Errorf("ERR unknown subcommand '%s'. Try CLUSTER HELP.", name)
}

func (m *Map) slotsReply([][]byte) any { return m.listRanges(1) }

// SlotsForPhpredis returns a reply to CLUSTER SLOTS in which each master is also its own replica. phpredis crashes if a master without
// replicas redirects it to a node that it does not know yet (its issues 2323 and 2740).
// REQUIRES: the map has ranges.
func (m *Map) SlotsForPhpredis() any { return m.listRanges(2) }

// listRanges lists each range with its master, which it names so many times.
func (m *Map) listRanges(times int) (reply []any) {
	for _, r := range m.Ranges {
		host, port := r.Master.hostAndPort()
		master := []any{host, port, r.Master.ID()}
		reply = append(reply, append([]any{r.First, r.Last}, slices.Repeat([]any{master}, times)...))
	}
	return reply
}

// shardsReply has an entry for each master, because that is what Redis calls a shard.
func (m *Map) shardsReply([][]byte) any {
	var reply []any
	for _, n := range m.masters() {
		var bounds []any
		for _, r := range m.rangesOf(n) {
			bounds = append(bounds, r.First, r.Last)
		}
		host, port := n.hostAndPort()
		node := engine.Map{"id", n.ID(), "port", port, "ip", host, "endpoint", host, "role", "master", "replication-offset", 0, "health", "online"}
		reply = append(reply, engine.Map{"slots", bounds, "nodes", []any{node}})
	}
	return reply
}

// nodesReply has 0 for the port of the cluster bus, for the times of its messages, and for the epochs of other nodes.
func (m *Map) nodesReply([][]byte) any {
	var page strings.Builder
	for _, n := range m.Nodes {
		flags, epoch := "master", int64(0)
		if n == m.Self {
			flags, epoch = "myself,master", m.epoch()
		}
		fmt.Fprintf(&page, "%s %s@0 %s - 0 0 %d connected", n.ID(), n.endpoint(), flags, epoch)
		for _, r := range m.rangesOf(n) {
			fmt.Fprintf(&page, " %d-%d", r.First, r.Last)
		}
		page.WriteString("\n")
	}
	return engine.Verbatim(page.String())
}

func (m *Map) infoReply([][]byte) any {
	assigned := 0
	if m.Ranges != nil {
		assigned = partition.Slots
	}
	state, served := "ok", assigned
	if m.CutOff {
		state, served = "fail", 0
	}
	fields := []any{
		"state", state, "slots_assigned", assigned, "slots_ok", served, "slots_pfail", 0, "slots_fail", assigned - served,
		"known_nodes", len(m.Nodes), "size", len(m.masters()), "current_epoch", m.epoch(), "my_epoch", m.epoch(),
	}
	var page strings.Builder
	for field := range slices.Chunk(fields, 2) {
		fmt.Fprintf(&page, "cluster_%s:%v\r\n", field...)
	}
	return engine.Verbatim(page.String())
}

// epoch grows whenever the ranges change. valkey-glide compares it before and after it scans a node.
func (m *Map) epoch() int64 { return max(m.Since.UnixMilli(), 0) }

func (m *Map) idReply([][]byte) any { return m.Self.ID() }

func noReplicas(*Map, [][]byte) any { return []any{} }

func help(*Map, [][]byte) any {
	lines := []any{engine.Status("CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")}
	for _, line := range [][2]string{
		{"INFO", "Return the state of the cluster, as this node sees it."},
		{"KEYSLOT <key>", "Return the hash slot of a key."},
		{"MYID", "Return the ID of this node."},
		{"MYSHARDID", "Return the ID of this node, which is the only one of its entry in SHARDS."},
		{"NODES", "List the live nodes, and their slots."},
		{"REPLICAS <node-id>", "Return an empty list. Every node is a master."},
		{"SHARDS", "List the slots of each master."},
		{"SLOTS", "List the master of each range of slots."},
		{"HELP", "Print this help."},
	} {
		lines = append(lines, engine.Status(line[0]), engine.Status("    "+line[1]))
	}
	return lines
}

// masters returns the nodes that have slots.
func (m *Map) masters() []Node {
	return slices.DeleteFunc(slices.Clone(m.Nodes), func(n Node) bool { return len(m.rangesOf(n)) == 0 })
}

func (m *Map) rangesOf(n Node) []Range {
	return slices.DeleteFunc(slices.Clone(m.Ranges), func(r Range) bool { return r.Master != n })
}
