package view

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// keyText shows a key or a partition key. Only that of the rule none is empty.
func keyText(key []byte) string {
	if len(key) == 0 {
		return "(all keys)"
	}
	return display.Shortened(key, hotKeyWidth)
}

// BusiestPartitions is HotKeys for partitions.
func BusiestPartitions(t *topology.Topology, reports []*adminv1.GetHotKeysResponse, limit int) (*display.Table, []display.Object) {
	return hottest(t, "BUSIEST", topology.Convert(reports, func(r *adminv1.GetHotKeysResponse) *adminv1.GetHotKeysResponse {
		listed := 0.0 // with scans, which count for no key
		for _, p := range r.GetPartitions() {
			listed += p.GetReadsPerSecond() + p.GetWritesPerSecond()
		}
		return &adminv1.GetHotKeysResponse{Keys: r.GetPartitions(), PerSecond: max(r.GetPerSecond(), listed)}
	}), limit, func(namespace uint32, key []byte) *int { return shardOf(t, namespace, key) })
}

// shardOf returns the shard that has a partition key, or nil if the namespace has no shards.
func shardOf(t *topology.Topology, namespace uint32, key []byte) *int {
	if ns := t.NamespaceByID(namespace); ns != nil && ns.IsSharded() {
		return new(ShardOfPartition(ns.Partition, key))
	}
	return nil
}

// largestOf returns each partition once, by its largest replica, the largest first.
func largestOf(all []*adminv1.PartitionSize) []*adminv1.PartitionSize {
	slices.SortFunc(all, func(a, b *adminv1.PartitionSize) int {
		return cmp.Or(cmp.Compare(b.GetBytes(), a.GetBytes()), bytes.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetNamespaceId(), b.GetNamespaceId()))
	})
	seen := map[string]int{}
	return slices.DeleteFunc(all, func(p *adminv1.PartitionSize) bool {
		name := fmt.Sprintf("%d/%s", p.GetNamespaceId(), p.GetKey())
		seen[name]++
		return seen[name] > 1
	})
}

// LargestPartitions returns the largest partitions that the nodes report, as a table and as documents.
func LargestPartitions(t *topology.Topology, reports []*adminv1.GetHotKeysResponse, limit int) (*display.Table, []display.Object) {
	tab := display.NewTable("LARGEST", "NAMESPACE", ">RECORDS", ">SIZE", ">OF THE LIMIT")
	all := largestOf(slices.Concat(topology.Convert(reports, (*adminv1.GetHotKeysResponse).GetLargest)...))
	return tab, topology.Convert(all[:min(limit, len(all))], func(p *adminv1.PartitionSize) display.Object {
		name, share := namespaceName(t, p.GetNamespaceId()), float64(p.GetBytes())/float64(t.Settings.MaxPartitionBytes)
		text := keyText(p.GetKey())
		if ns := t.NamespaceByID(p.GetNamespaceId()); len(p.GetKey()) == 0 && ns != nil && ns.Partition.String() != "none" {
			text = hiddenKey
		}
		doc := append(display.Object{"namespace", name}, jsondoc.Bytes("key", p.GetKey())...)
		if shard := shardOf(t, p.GetNamespaceId(), p.GetKey()); shard != nil {
			text, doc = fmt.Sprint("shard ", *shard), append(doc, "shard", *shard)
		}
		tab.Add(text, name, display.CountText(p.GetRecords()), display.SizeText(p.GetBytes()), fmt.Sprintf("%.1f%%", share*100))
		return append(doc, "records", p.GetRecords(), "size_bytes", p.GetBytes())
	})
}

// largePartitionDoc is the largest partition of a namespace. It has no key, since users who may see the health may not see keys.
type largePartitionDoc struct {
	Namespace  string `json:"namespace"`
	SizeBytes  uint64 `json:"size_bytes"`
	LimitBytes uint64 `json:"limit_bytes"`
	// Command gives the namespace more shards. It is empty if that is not possible.
	Command   string `json:"command,omitempty"`
	isSharded bool
}

func (v *Cluster) largePartitions() (out []largePartitionDoc) {
	var all []*adminv1.PartitionSize
	for _, n := range v.All() {
		all = append(all, n.Status.GetLargePartitions()...)
	}
	for _, p := range largestOf(all) {
		if ns := v.Topology.NamespaceByID(p.GetNamespaceId()); ns != nil {
			out = append(out, largePartitionDoc{ns.Name, p.GetBytes(), uint64(v.Topology.Settings.MaxPartitionBytes), ShardCommand(v.Topology, ns, 0), ns.IsSharded()})
		}
	}
	return out
}

func (d largePartitionDoc) String() string {
	state := "will refuse new records at"
	if d.SizeBytes >= d.LimitBytes {
		state = "refuses new records, because the limit is"
	}
	size, limit := display.SizeText(d.SizeBytes), display.SizeText(d.LimitBytes)
	switch {
	case d.Command == "":
		return fmt.Sprintf("a partition of namespace %s has %s, and %s %s: see kvctl namespace partitions", d.Namespace, size, state, limit)
	case d.isSharded:
		return fmt.Sprintf("a shard of namespace %s has %s, and %s %s: add shards with %s", d.Namespace, size, state, limit, d.Command)
	}
	return fmt.Sprintf("namespace %s is one partition of %s, and %s %s: spread it with %s", d.Namespace, size, state, limit, d.Command)
}
