package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// Shards returns the shards of a namespace, as a table and as documents.
func Shards(t *topology.Topology, ns *topology.Namespace) (_ *display.Table, docs []display.Object) {
	tab := display.NewTable(">SHARD", "HASH SLOTS", ">VNODE", "PROPOSER", "REPLICAS")
	for shard, vnode := range ns.ShardVnodes.All() {
		first, last := ns.Partition.SlotsOf(shard)
		proposer := t.NodeName(ProposerOf(t, ns, ns.Partition.Heads()[shard]))
		replicas := topology.Convert(t.Ring[vnode].Slots[:ns.N], func(s topology.Slot) string { return t.NodeName(s.Node) })
		tab.Add(shard, fmt.Sprintf("%d-%d", first, last), vnode, proposer, strings.Join(replicas, ", "))
		docs = append(docs, display.Object{"shard", shard, "first_hash_slot", first, "last_hash_slot", last, "vnode", vnode, "proposer", proposer, "replicas", replicas})
	}
	return tab, docs
}

// ProposerOf returns the node that runs the rounds of a key while all nodes are up.
func ProposerOf(t *topology.Topology, ns *topology.Namespace, key []byte) uint64 {
	for _, s := range t.Proposers(ns, key) {
		if s.Read != 0 {
			return s.Read
		}
	}
	return 0
}

// ShardOfPartition returns the shard that has a partition key. That of shard 0 is empty.
func ShardOfPartition(rule partition.Rule, key []byte) int {
	return rule.ShardOf(partition.HeadKey(key))
}

// ShardCommand returns the command that gives a namespace at least some number of shards, and more than it has. It is empty if the
// namespace is not of the kind redis, or cannot have more.
func ShardCommand(t *topology.Topology, ns *topology.Namespace, least int) string {
	command := fmt.Sprintf("kvctl namespace set %s --shards", parse.ShellWord(ns.Name))
	count := min(max(2*ns.Partition.Shards(), least), partition.MaxShards, int(t.Vnodes))
	switch {
	case !ns.IsKeyspace():
		return ""
	case !ns.IsSharded():
		return command
	case count > ns.Partition.Shards():
		return fmt.Sprintf("%s %d", command, count)
	}
	return ""
}

const (
	// busyCore is the part of a core from which health warns.
	busyCore = 0.7
	// Below leastBusyRate keys a second, something other than requests is taken to use the CPU.
	leastBusyRate = 100
)

// busyShardDoc is the busiest shard of a namespace, or its only partition, if that is near what one core can do.
type busyShardDoc struct {
	Namespace string `json:"namespace"`
	// Shard is null if the namespace is one partition.
	Shard    *int   `json:"shard"`
	Proposer string `json:"proposer"`
	// CoreUtilization is an estimate. It is a part of one core, or of all the proposer's CPU if that is less.
	CoreUtilization float64 `json:"core_utilization"`
	// Command gives the namespace more shards. It is empty if it cannot have more.
	Command string `json:"command,omitempty"`
}

// shardPlace is a shard, or the only partition of a namespace.
type shardPlace struct{ namespace, vnode uint32 }

// busyShards estimates the CPU of the busiest shards. No node measures that: a shard counts for the CPU of its proposer in proportion to its
// part of the requests for which that node is a replica.
func (v *Cluster) busyShards() (out []busyShardDoc) {
	t, up := v.Topology, v.Pick(func(n *Node) bool { return n.Down() == "" })
	rates, unlisted := map[shardPlace]float64{}, 0.0
	for _, n := range up {
		unlisted += n.Status.GetKeysPerSecond()
		for _, l := range n.Status.GetBusyShards() {
			if t.NamespaceByID(l.GetNamespaceId()) != nil && int(l.GetVnode()) < len(t.Ring) {
				rates[shardPlace{l.GetNamespaceId(), l.GetVnode()}] += l.GetPerSecond()
				unlisted -= l.GetPerSecond()
			}
		}
	}
	places := slices.SortedFunc(maps.Keys(rates), func(a, b shardPlace) int {
		return cmp.Or(cmp.Compare(rates[b], rates[a]), cmp.Compare(a.namespace, b.namespace), cmp.Compare(a.vnode, b.vnode))
	})
	work := map[uint64]float64{}
	for _, p := range places {
		for _, s := range t.Ring[p.vnode].Slots[:t.NamespaceByID(p.namespace).N] {
			work[s.Node] += rates[p]
		}
	}
	for node, slots := range t.SlotCounts(t.LargestN()) {
		work[node] += max(unlisted, 0) * float64(slots) / float64(len(t.Ring))
	}
	for _, p := range places {
		ns := t.NamespaceByID(p.namespace)
		shard := slices.Index(t.VnodesOf(ns), p.vnode)
		isNamed := slices.ContainsFunc(out, func(d busyShardDoc) bool { return d.Namespace == ns.Name })
		if isNamed || !ns.IsKeyspace() || shard < 0 || rates[p] < leastBusyRate {
			continue
		}
		proposer := firstUp(t, ns, shard, up)
		if proposer == nil {
			continue
		}
		cores := max(proposer.Status.GetCpuCores(), 1)
		used := proposer.Status.GetCpuUtilization() * cores * rates[p] / max(work[proposer.Incarnation], rates[p])
		if used < busyCore {
			continue
		}
		d := busyShardDoc{Namespace: ns.Name, Proposer: proposer.Name, CoreUtilization: used, Command: ShardCommand(t, ns, 0)}
		if ns.IsSharded() {
			d.Shard = &shard
		}
		out = append(out, d)
	}
	return out
}

// firstUp returns the first proposer of a shard that is among some nodes, or nil.
func firstUp(t *topology.Topology, ns *topology.Namespace, shard int, up []*Node) *Node {
	for _, s := range t.Proposers(ns, ns.Partition.Heads()[shard]) {
		if i := slices.IndexFunc(up, func(n *Node) bool { return n.Incarnation == s.Read }); i >= 0 {
			return up[i]
		}
	}
	return nil
}

func (d busyShardDoc) String() string {
	switch {
	case d.Shard == nil:
		return fmt.Sprintf("namespace %s is near the limit of one CPU core on %s, and more nodes will not help while it is one partition: spread it with %s",
			d.Namespace, d.Proposer, d.Command)
	case d.Command == "":
		return fmt.Sprintf("shard %d of namespace %s is near the limit of one CPU core on %s: look for a hot key with kvctl top", *d.Shard, d.Namespace, d.Proposer)
	}
	return fmt.Sprintf("shard %d of namespace %s is near the limit of one CPU core on %s: unless kvctl top shows a hot key, add shards with %s",
		*d.Shard, d.Namespace, d.Proposer, d.Command)
}
