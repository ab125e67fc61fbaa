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
)

func TestSizes(t *testing.T) {
	logger := slog.New(slog.DiscardHandler)
	store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "data", Logger: logger, Fatal: func(err error) { panic(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	top, place := &topology.Topology{Settings: topology.Settings{MaxPartitionBytes: 1 << 20}}, storage.Place{Namespace: 1}
	m := New(Config{Store: store, Topology: func() *topology.Topology { return top }, Logger: logger, Metrics: prometheus.NewRegistry()})
	rule, _ := partition.Parse("prefix:/:1")
	write := func(prefix string, n int, rec record.Record) {
		var writes []storage.Write
		for i := range n {
			writes = append(writes, storage.Write{Namespace: 1, Key: fmt.Append(nil, prefix, i), Record: record.Encode(rec)})
		}
		commit, err := store.Apply(writes, nil)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(commit.Wait(), m.measure(t.Context(), place, rule)); err != nil {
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
