package bench_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// TestEncryption measures the CPU time of the nodes of two clusters, of which one is encrypted. KVASIR_ENCRYPTION says for how long each
// operation is measured in each round; KVASIR_BIN is where the executables are.
func TestEncryption(t *testing.T) {
	each, err := time.ParseDuration(os.Getenv("KVASIR_ENCRYPTION"))
	if err != nil {
		t.Skip("KVASIR_ENCRYPTION says for how long to measure, as 2s; it asserts nothing")
	}
	const records, cachedRecords, rounds = 200_000, 500, 9
	dir, err := os.MkdirTemp("/var/tmp", "kvasir-encryption-") // on a disk
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	var clusters []*processes
	for _, encrypt := range []bool{false, true} {
		c := startClusterOf(t, os.Getenv("KVASIR_BIN"), filepath.Join(dir, fmt.Sprint(encrypt)), 3, func(s *devcluster.Settings, o *devcluster.Options) {
			s.Encrypt = encrypt
			o.NodeArgs = []string{"--cache_bytes=4MiB", "--record_cache_bytes=4MiB"}
		})
		c.fill(t, records, floorValue)
		clusters = append(clusters, c)
	}
	time.Sleep(20 * time.Second) // for the compactions of the load
	keyAmong := func(rng *rand.Rand, n int) []byte { return fmt.Appendf(nil, "user%016x", rng.IntN(n)) }
	getAmong := func(n int) func(context.Context, *processes, *rand.Rand) error {
		return func(ctx context.Context, c *processes, rng *rand.Rand) error {
			_, err := c.Get(ctx, keyAmong(rng, n))
			return err
		}
	}
	w := &tables{}
	fmt.Fprintf(w, "\nµs of CPU, medians of %d rounds\tplain\tencrypted\tratio\t\n", rounds)
	for _, load := range []struct {
		name string
		do   func(context.Context, *processes, *rand.Rand) error
	}{
		{"get from the cache", getAmong(cachedRecords)},
		{"get from a file", getAmong(records)},
		{"put", func(ctx context.Context, c *processes, rng *rand.Rand) error {
			_, err := c.Put(ctx, keyAmong(rng, records), randomValue(rng))
			return err
		}},
	} {
		var of [2]floor
		for i, c := range clusters {
			of[i] = floor{name: load.name, threads: 64, processes: c.pids(), do: func(ctx context.Context, rng *rand.Rand) error { return load.do(ctx, c, rng) }}
		}
		var ratios []float64
		for round := range rounds {
			of[round%2].measure(t, each) // each cluster is first in turn
			of[1-round%2].measure(t, each)
			ratios = append(ratios, of[1].cpu[round]/of[0].cpu[round])
		}
		fmt.Fprintf(w, "%s\t%.1f\t%.1f\t%.2f\t\n", load.name, median(of[0].cpu), median(of[1].cpu), median(ratios))
	}
	t.Log(w)
}
