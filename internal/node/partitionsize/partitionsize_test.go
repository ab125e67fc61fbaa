package partitionsize

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// newMonitor returns one with an empty store, and a limit of 1 MiB.
func newMonitor(t *testing.T) *Monitor {
	logger := slog.New(slog.DiscardHandler)
	store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "data", Logger: logger, Fatal: func(err error) { panic(err) }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	top := &topology.Topology{Settings: topology.Settings{MaxPartitionBytes: 1 << 20}}
	return New(Config{Store: store, Topology: func() *topology.Topology { return top }, Logger: logger, Metrics: prometheus.NewRegistry()})
}

func TestSizes(t *testing.T) {
	m, place := newMonitor(t), storage.Place{Namespace: 1}
	rule, _ := partition.Parse("prefix:/:1")
	write := func(prefix string, n int, rec record.Record) {
		var writes []storage.Write
		for i := range n {
			writes = append(writes, storage.Write{Namespace: 1, Key: fmt.Append(nil, prefix, i), Record: record.Encode(rec)})
		}
		commit, err := m.cfg.Store.Apply(writes, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(commit.Wait(), m.measure(t.Context(), place, &topology.Namespace{Partition: rule})); err != nil {
			t.Fatal(err)
		}
	}
	value := record.Record{Version: record.Version{Time: 1}, Kind: record.Value, Payload: make([]byte, 1000)}
	for prefix, n := range map[string]int{"a/": 3, "b/": 2000, "c/": 600, "alone": 700, string(partition.HeadKey([]byte("a/"))): 1} {
		write(prefix, n, value)
	}
	got := fmt.Sprint(topology.Convert(m.Largest(), func(s Size) string { return fmt.Sprint(s.Key, s.Records, m.Full(place, []byte(s.Key))) }))
	if want := "[b/2000 true c/600 false a/3 false]"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
	write("b/", 2000, record.Record{Version: record.Version{Time: 2}, Kind: record.Tombstone})
	if m.Full(place, []byte("b/")) || m.Large()[1]/100_000 != 6 {
		t.Errorf("after the deletions: %v", m.Largest())
	}
}

// The shard is larger than what a measurement reads, so most of it is counted by its spans.
func TestAShardIsOnePartition(t *testing.T) {
	const records, shard = 2 * maxReadBytes / 1000, 3
	m, place := newMonitor(t), storage.Place{Namespace: 1, Vnode: 9}
	ns, err := topology.NamespaceFromProto(&topologyv1.Namespace{
		Id: 1, Name: "n", N: 3, WriteQuorum: "quorum", ReadQuorum: "quorum", Conditional: true, Shards: 4, ShardVnodes: []uint32{1, 2, 5, place.Vnode},
	})
	if err != nil {
		t.Fatal(err)
	}
	value := record.Encode(record.Record{Version: record.Version{Time: 1}, Kind: record.Value, Payload: make([]byte, 1000)})
	var writes []storage.Write
	for i := 0; len(writes) < records; i++ {
		if key := fmt.Appendf(nil, "%d:key", i); ns.Partition.ShardOf(key) == shard {
			writes = append(writes, storage.Write{Namespace: 1, Vnode: place.Vnode, Key: key, Record: value})
		}
	}
	commit, err := m.cfg.Store.Apply(writes, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(commit.Wait(), m.measure(t.Context(), place, &ns)); err != nil {
		t.Fatal(err)
	}
	name, _ := ns.Partition.Of(writes[0].Key)
	if all := m.Largest(); len(all) != 1 || all[0].Records != records || !m.Full(place, name) {
		t.Errorf("the sizes are %v", all)
	}
}
