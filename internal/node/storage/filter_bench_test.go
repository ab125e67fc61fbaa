package storage

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// BenchmarkLastLevelFilters compares reads of one key by Get, which never looks at filters of the
// last level, with those by an iterator, which can. Most records are in that level. Each
// operation is a read in both ways, so that the ratio holds on a busy machine.
func BenchmarkLastLevelFilters(b *testing.B) {
	const keys = 400_000
	for name, cache := range map[string]int64{"cached": 512 << 20, "page cache": 1 << 20} {
		options := newStore(Config{FS: vfs.Default, CacheBytes: cache, MemTableBytes: 32 << 20, Logger: slog.New(slog.DiscardHandler)}).pebbleOptions()
		options.CacheSize = cache + UsualMemTables*int64(options.MemTableSize)
		options.Levels[lastLevel].FilterPolicy = bloom.FilterPolicy(10)
		db, err := pebble.Open(b.TempDir(), options)
		if err != nil {
			b.Fatal(err)
		}
		defer db.Close()
		key := func(i uint64) []byte {
			return binary.BigEndian.AppendUint64([]byte("benchmark/key/"), i*0x9e3779b97f4a7c15)
		}
		for i := range uint64(keys) { // even ones are there
			if err := db.Set(key(2*i), value(1, payload[i%9000:i%9000+500]), pebble.NoSync); err != nil {
				b.Fatal(err)
			}
		}
		if err := db.Compact(b.Context(), []byte("a"), []byte("z"), false); err != nil {
			b.Fatal(err)
		}
		for odd, what := range []string{"present", "absent"} {
			b.Run(fmt.Sprint(name, "/", what), func(b *testing.B) {
				var plain, filtered []time.Duration
				found := 0
				for b.Loop() {
					k := key(2*rand.Uint64N(keys) + uint64(odd))
					l := key(2*rand.Uint64N(keys) + uint64(odd))
					began := time.Now()
					if _, closer, err := db.Get(k); err == nil {
						closer.Close()
						found++
					}
					between := time.Now()
					it, err := db.NewIter(&pebble.IterOptions{UseL6Filters: true})
					if err != nil {
						b.Fatal(err)
					}
					if it.SeekPrefixGE(l) {
						_ = it.Value()
						found++
					}
					it.Close()
					plain, filtered = append(plain, between.Sub(began)), append(filtered, time.Since(between))
				}
				if want := 2 * b.N * (1 - odd); found != want {
					b.Fatalf("%d reads found a record, want %d", found, want)
				}
				slices.Sort(plain)
				slices.Sort(filtered)
				get, filter := plain[b.N/2], filtered[b.N/2]
				b.ReportMetric(float64(get.Nanoseconds()), "median-ns/get")
				b.ReportMetric(float64(filter.Nanoseconds()), "median-ns/filtered")
				b.ReportMetric(filter.Seconds()/get.Seconds(), "filtered/get")
			})
		}
	}
}
