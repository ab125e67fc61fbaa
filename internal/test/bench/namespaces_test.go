package bench_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const (
	// timedCreations is how many creations are timed.
	timedCreations = 100
	// settling is how long a cluster is left alone before it is measured at rest, and resting
	// for how long it is.
	settling, resting = 45 * time.Second, time.Minute
)

// TestNamespaces measures what so many idle namespaces with --redis and a size limit cost three nodes and an orchestrator, for
// docs/internals/scale.md. KVASIR_NAMESPACES says how many; KVASIR_BIN is where the executables are.
func TestNamespaces(t *testing.T) {
	count, err := strconv.Atoi(os.Getenv("KVASIR_NAMESPACES"))
	if err != nil {
		t.Skip("KVASIR_NAMESPACES says how many to create, as 10000; it asserts nothing")
	}
	c := startCluster(t, t.TempDir(), 3)
	w := &tables{}
	fmt.Fprintf(w, "\nnamespaces\ta node's memory\tits CPU at rest\tits /metrics\tan orchestrator's memory\tits CPU at rest\tits /metrics\t\n")
	measure := func(namespaces string) {
		time.Sleep(settling)
		pids := append(c.pids(), c.orchestrator.PID)
		before := make([]time.Duration, len(pids))
		for i, pid := range pids {
			before[i] = cpuOf(t, []int{pid})
		}
		time.Sleep(resting)
		node, memory := time.Duration(0), 0.0
		for i, n := range c.nodes {
			node += (cpuOf(t, []int{n.PID}) - before[i]) / time.Duration(len(c.nodes))
			memory = max(memory, residentOf(t, n.PID))
		}
		orch := cpuOf(t, []int{c.orchestrator.PID}) - before[len(c.nodes)]
		percent := func(d time.Duration) float64 { return 100 * d.Seconds() / resting.Seconds() }
		fmt.Fprintf(w, "%s\t%.0f MiB\t%.1f%% of a core\t%s\t%.0f MiB\t%.1f%%\t%s\t\n", namespaces, memory, percent(node), scrape(t, c.nodes[0].AdminAddr),
			residentOf(t, c.orchestrator.PID), percent(orch), scrape(t, c.orchestrator.AdminAddr))
	}
	measure("1")
	create := creating(t, c.orchestrator.ClientAddr)
	var creations errgroup.Group
	creations.SetLimit(16)
	for range count {
		creations.Go(func() error { create(); return nil })
	}
	_ = creations.Wait() // create reports its errors itself
	measure(fmt.Sprint(count+1, ", empty"))
	fillNamespaces(t, c.nodes[0].ClientAddr, count)
	measure(fmt.Sprint(count+1, ", with five keys each"))
	// In turns, so that what else the machine does counts for both.
	createFew := creating(t, startCluster(t, t.TempDir(), 3).orchestrator.ClientAddr)
	var few, many []float64
	for range timedCreations {
		few, many = append(few, createFew()), append(many, create())
	}
	t.Logf("%s\none more takes %.1f ms, in a cluster with few %.1f ms: medians of %d", w, median(many), median(few), timedCreations)
}

func customer(number int) string { return fmt.Sprintf("customer-%05d", number) }

// fillNamespaces writes five keys to each of the namespaces that creating has made.
func fillNamespaces(t *testing.T, address string, count int) {
	db, err := client.New(t.Context(), []string{address})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	var keys []client.Operation
	for i := range 5 {
		keys = append(keys, client.Operation{Key: fmt.Append(nil, i), Value: []byte("value")})
	}
	var writes errgroup.Group
	writes.SetLimit(16)
	for i := range count {
		writes.Go(func() error {
			_, err := db.Batch(t.Context(), keys, client.Namespace(customer(i+1)))
			return err
		})
	}
	if err := writes.Wait(); err != nil {
		t.Fatal(err)
	}
}

// creating returns what creates another namespace and tells how long that took, in milliseconds.
func creating(t *testing.T, address string) func() float64 {
	t.Helper()
	cc, err := rpc.Transport{Dial: rpc.NetDialer}.NewConn(address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cc.Close() })
	var created atomic.Int64
	return func() float64 {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		defer cancel()
		began := time.Now()
		settings := &adminv1.NamespaceSettings{
			Conditional: new(true), Partition: new("none"), FeedMs: new(uint64(topology.RedisFeed.Milliseconds())), FeedValues: new(true), MaxBytes: new(uint64(1 << 30)),
		}
		request := &adminv1.CreateNamespaceRequest{Name: customer(int(created.Add(1))), Settings: settings}
		_, err := adminv1.NewControlServiceClient(cc).CreateNamespace(ctx, request, grpc.WaitForReady(true))
		for status.Code(err) == codes.Aborted { // another creation was ahead
			_, err = adminv1.NewControlServiceClient(cc).CreateNamespace(ctx, request)
		}
		if err != nil {
			t.Error(err)
		}
		return float64(time.Since(began).Microseconds()) / 1000
	}
}

// scrape returns how long a process takes to answer Prometheus, at best of three times.
func scrape(t *testing.T, address string) time.Duration {
	t.Helper()
	best := time.Hour
	for range 3 {
		began := time.Now()
		resp, err := http.Get("http://" + address + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		_, err = io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if err != nil {
			t.Fatal(err)
		}
		best = min(best, time.Since(began))
	}
	return best.Round(time.Millisecond)
}
