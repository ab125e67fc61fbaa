package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// hotKeyWidth is how many bytes of a key are shown.
const hotKeyWidth = 40

// HotKeys adds up what the nodes report about each key, and returns the keys with the most requests as a table, and as documents.
func HotKeys(t *topology.Topology, reports []*adminv1.GetHotKeysResponse, limit int) (*display.Table, []display.Object) {
	return hottest(t, "HOT KEY", reports, limit, func(uint32, []byte) *int { return nil })
}

func namespaceName(t *topology.Topology, id uint32) string {
	if ns := t.NamespaceByID(id); ns != nil {
		return ns.Name
	}
	return fmt.Sprintf("#%d", id) // dropped
}

// hiddenKey stands for a key that a node has left out.
const hiddenKey = "(no permission to read)"

// partialKeyText shows a key of some length, of which a node has reported the beginning, or nothing.
func partialKeyText(key []byte, bytes uint32) string {
	switch {
	case len(key) == 0:
		return hiddenKey
	case int(bytes) > len(key):
		return fmt.Sprintf("%s… (%s)", display.Quoted(key[:display.WholeCharacters(key, hotKeyWidth)]), display.SizeText(int(bytes)))
	}
	return keyText(key)
}

// hottest is HotKeys for keys or partition keys. shardOf returns the shard that one of them stands for, or nil.
func hottest(t *topology.Topology, title string, reports []*adminv1.GetHotKeysResponse, limit int, shardOf func(namespace uint32, key []byte) *int) (*display.Table, []display.Object) {
	tab := display.NewTable(title, "NAMESPACE", ">READS/S", ">WRITES/S", ">SHARE")
	type hotKey struct {
		namespace uint32
		key       string
		bytes     uint32 // of the whole key, of which a node may report only the beginning
	}
	type rates struct{ reads, writes float64 }
	sum, total := map[hotKey]rates{}, 0.0
	for _, r := range reports {
		total += r.GetPerSecond()
		for _, k := range r.GetKeys() {
			of := hotKey{k.GetNamespaceId(), string(k.GetKey()), k.GetKeyBytes()}
			sum[of] = rates{sum[of].reads + k.GetReadsPerSecond(), sum[of].writes + k.GetWritesPerSecond()}
		}
	}
	keys := slices.SortedFunc(maps.Keys(sum), func(a, b hotKey) int {
		return cmp.Or(cmp.Compare(sum[b].reads+sum[b].writes, sum[a].reads+sum[a].writes), strings.Compare(a.key, b.key))
	})
	return tab, topology.Convert(keys[:min(limit, len(keys))], func(k hotKey) display.Object {
		key, r, name := []byte(k.key), sum[k], namespaceName(t, k.namespace)
		text, share := keyText(key), (r.reads+r.writes)/max(total, 1)
		if int(k.bytes) > len(key) {
			text = partialKeyText(key, k.bytes)
		}
		doc := append(display.Object{"namespace", name}, jsondoc.Bytes("key", key)...)
		if shard := shardOf(k.namespace, key); shard != nil {
			text, doc = fmt.Sprint("shard ", *shard), append(doc, "shard", *shard)
		}
		tab.Add(text, name, display.RateText(r.reads), display.RateText(r.writes), fmt.Sprintf("%.1f%%", share*100))
		return append(doc, "key_bytes", k.bytes,
			"reads_per_second", display.Number(r.reads), "writes_per_second", display.Number(r.writes), "share", display.Number(share)) // of all requests
	})
}
