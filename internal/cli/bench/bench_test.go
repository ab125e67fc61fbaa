package bench_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/bench"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// latency makes virtual time pass while a bench runs.
const latency = 2 * time.Millisecond

// benchNamespaces returns the namespaces that benches have created and that are still there.
func benchNamespaces(f *clitest.Cluster) (left []*topologyv1.Namespace) {
	time.Sleep(time.Second) // the node has the latest topology
	for _, ns := range f.Topology().Namespaces {
		if strings.HasPrefix(ns.Name, bench.BenchPrefix) {
			left = append(left, ns.Proto())
		}
	}
	return left
}

func TestBench(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 1}, testBench)
}

func testBench(t *testing.T, f *clitest.Cluster) {
	f.SetLatency(latency)
	f.Run("bench", "--records", "50", "--reads", "0.5", "--duration", "300ms", "--threads", "4", "--value-bytes", "10").
		Want(t, 0, "operations/s", "4 threads", "update", "read")
	f.Run("bench", "--workload", "f", "--records", "50", "--duration", "300ms", "--target", "100").Want(t, 0, "workload f", "target 100", "read-modify-write")
	doc := clitest.Decode(t, f.Run("bench", "--records", "50", "--duration", "200ms", "-o", "json").Want(t, 0).Stdout)
	latencies := doc["latencies"].(map[string]any)
	if doc["workload"] != "a" || doc["distribution"] != "zipfian" || doc["per_second"].(float64) <= 0 || latencies["update"].(map[string]any)["count"].(float64) <= 0 || doc["errors"].(float64) != 0 {
		t.Errorf("document %v", doc)
	}
	doc = clitest.Decode(t, f.Run("bench", "--records", "50", "--reads", "1", "--distribution", "uniform", "--duration", "200ms", "-o", "json").Want(t, 0).Stdout)
	if doc["workload"] != nil || doc["distribution"] != "uniform" || len(doc["latencies"].(map[string]any)) != 1 || doc["reads_not_found"].(float64) != 0 {
		t.Errorf("document %v", doc)
	}
	f.Run("bench", "--records", "50", "--reads", "1", "--duration", "200ms", "-n", "nope").Want(t, 1, "there is no namespace")
	f.Run("bench", "--reads", "2").Want(t, 2, "--reads", "write 2%")
	f.Run("bench", "--threads", "0").Want(t, 2, "--threads")
	f.Run("bench", "--workload", "g").Want(t, 2, "--workload", "a to f")
	f.Run("bench", "--workload", "a", "--reads", "1").Want(t, 2, "workload", "reads")
	f.Run("bench", "--distribution", "normal").Want(t, 2, "--distribution", "zipfian")
	f.Run("bench", "--target", "0").Want(t, 2, "--target", "above 0")
	f.Run("bench", "--keep", "-n", "default").Want(t, 2, "--keep", "remain in namespace default anyway")
}

// A bench leaves nothing behind, however it ends, and nothing of it is among the user's records.
func TestBenchDropsItsNamespace(t *testing.T) {
	short := []string{"bench", "--records", "50", "--duration", "100ms", "--threads", "4"}
	for _, tc := range []struct {
		name string
		run  func(t *testing.T, f *clitest.Cluster)
	}{
		{"at the end", func(t *testing.T, f *clitest.Cluster) { f.Run(short...).Want(t, 0) }},
		{"after an interrupt", func(t *testing.T, f *clitest.Cluster) {
			ctx, interrupt := context.WithCancel(context.Background())
			defer interrupt()
			clitest.Intercept(f, func(*kvv1.PutRequest) error { interrupt(); return nil }) // after the fill, which stores batches
			f.RunIn(ctx, func(*cli.App) {}, "bench", "--records", "50", "--duration", "1m", "--threads", "4").Want(t, 0, "operations/s")
		}},
		{"after an interrupted fill", func(t *testing.T, f *clitest.Cluster) {
			ctx, interrupt := context.WithCancel(context.Background())
			defer interrupt()
			clitest.Intercept(f, func(*kvv1.BatchRequest) error { interrupt(); return nil }) // before anything runs
			f.RunIn(ctx, func(*cli.App) {}, "bench", "--records", "100000", "--threads", "1").Want(t, 1, "nothing was measured")
		}},
		{"after an error", func(t *testing.T, f *clitest.Cluster) {
			clitest.Intercept(f, func(*kvv1.BatchRequest) error { return kverror.Errorf(codes.InvalidArgument, "NO", "no room") })
			r := f.Run(short...).Want(t, 2, "cannot store the records", "no room")
			if strings.Count(r.Stderr, "no room") != 1 {
				t.Errorf("said more than once: %s", r.Stderr)
			}
		}},
		{"two at once", func(t *testing.T, f *clitest.Cluster) {
			batches := clitest.Requests[*kvv1.BatchRequest](f)
			done := make(chan clitest.Ran)
			go func() { done <- f.Run(short...) }()
			f.Run(short...).Want(t, 0)
			(<-done).Want(t, 0)
			used := map[string]bool{}
			for _, b := range batches() {
				used[b.GetNamespace()] = true
			}
			if len(used) != 2 {
				t.Errorf("%d namespaces were used, want 2", len(used))
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
				f.SetLatency(latency)
				tc.run(t, f)
				if left, inDefault := benchNamespaces(f), len(f.Records("default")); len(left) != 0 || inDefault != 0 {
					t.Errorf("left behind: namespaces %v, %d records in default", left, inDefault)
				}
			})
		})
	}
}

func TestBenchNamespace(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testBenchNamespace)
}

func testBenchNamespace(t *testing.T, f *clitest.Cluster) {
	f.SetLatency(latency)
	f.Run("namespace", "set", "default", "--w", "all", "--r", "one", "--read-repair", "async", "--ttl", "7d").Want(t, 0)
	short := []string{"bench", "--records", "50", "--duration", "100ms"}
	r := f.Run(append(short, "--keep")...).Want(t, 0, "kvctl namespace drop "+bench.BenchPrefix)
	left := benchNamespaces(f)
	if len(left) != 1 {
		t.Fatalf("namespaces %v, want one", left)
	}
	ns := left[0]
	if ns.GetN() != 3 || ns.GetWriteQuorum() != "all" || ns.GetReadQuorum() != "one" || ns.GetTtlMs() != 7*24*3600*1000 || ns.GetReadRepair() != topologyv1.ReadRepairMode_READ_REPAIR_MODE_ASYNC {
		t.Errorf("settings %v are not those of default", ns)
	}
	// What --keep says works.
	f.Run(append(short, "--reads", "1", "-n", ns.GetName())...).Want(t, 0, "read")
	if strings.Contains(r.Stderr, "found nothing") {
		t.Error("the kept records are not read")
	}
	f.Run(append(short, "--fill", "-n", "default")...).Want(t, 0)
	if inDefault := len(f.Records("default")); inDefault != 50 {
		t.Errorf("%d records in default, want 50: -n keeps them there", inDefault)
	}
	f.Stop("orch1")
	f.Run(short...).Want(t, 4, "cannot create a namespace for the bench", "-n NAME")
}

// With the same keys, a second run would find all of them in the caches.
func TestEachBenchDrawsOtherKeys(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.SetLatency(latency)
		var stored [2]int
		for i := range stored {
			f.Run("bench", "-n", "default", "--reads", "0", "--distribution", "uniform", "--threads", "1", "--target", "100", "--duration", "500ms").Want(t, 0)
			stored[i] = strings.Count(f.Run("scan", "--keys-only").Want(t, 0).Stdout, "\n")
		}
		if stored[0] == 0 || stored[1] < stored[0]*3/2 {
			t.Errorf("%d keys after one run, and %d after two", stored[0], stored[1])
		}
	})
}
