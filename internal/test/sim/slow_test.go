package sim_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/view"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// slowAs returns the slow requests of all nodes, as a user gets them.
func slowAs(t *testing.T, w *sim.World, user string) (all []view.SlowRequest) {
	t.Helper()
	for _, node := range []string{"node1", "node2", "node3"} {
		log, err := adminv1.NewUsageServiceClient(w.ConnAs(user, node)).GetSlowRequests(timeout(t, 5*time.Second), &adminv1.GetSlowRequestsRequest{})
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, view.SlowRequestsOf(node, log, time.Hour)...)
	}
	return all
}

// The slow log names a replica that is far away, and the user who waits for it. Only those who may read a namespace see its keys.
func TestSlowLogAndRights(t *testing.T) {
	world(t, sim.Config{Seed: 8, Nodes: 3, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		ctl := w.ControlAs("root", "node1")
		access(t, ctl, addUser("root"), addUser("alice"), addUser("bob"))
		grants(t, ctl, false, "root", topology.Operate, "")
		grants(t, ctl, false, "bob", topology.Read|topology.Write, "default")
		top := agreedTopology(t, ctl)
		if _, err := ctl.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}}); err != nil {
			t.Fatal(err)
		}
		w.Net.SetLatency(func(from, to string) (base, jitter time.Duration) {
			if from == w.Host("node3") || to == w.Host("node3") {
				return 100 * time.Millisecond, 0
			}
			return time.Millisecond, 0
		})
		c := w.ClientAs("bob")
		defer c.Close()
		var writers sync.WaitGroup
		for i := range 2000 { // hot keys are found by a sample
			time.Sleep(2 * time.Millisecond)
			writers.Go(func() { put(t, c, "secret", fmt.Sprint(i), client.W("all")) })
		}
		writers.Wait()

		own := slowAs(t, w, "bob")
		if causes := view.ReportSlow(top, own, 1).Causes; len(own) == 0 || string(own[0].GetKey()) != "secret" || own[0].GetUser() != "bob" || own[0].GetCommand() != "put" ||
			!strings.Contains(causes[0], "replica node3") {
			t.Errorf("bob sees %v, and these causes: %q", own[:min(len(own), 1)], causes)
		}
		if others := slowAs(t, w, "alice"); len(others) > 0 {
			t.Errorf("alice sees %v", others[0])
		}
		operators, hot := slowAs(t, w, "root"), ""
		for _, node := range []string{"node1", "node2", "node3"} {
			keys, err := adminv1.NewStatusServiceClient(w.ConnAs("root", node)).GetHotKeys(timeout(t, 5*time.Second), &adminv1.GetHotKeysRequest{})
			hot += fmt.Sprint(keys, err)
		}
		if seen := fmt.Sprint(operators, hot); len(operators) != len(own) || strings.Contains(seen, "secret") {
			t.Errorf("an operator who may not read sees %d of %d requests, or a key: %.1000s", len(operators), len(own), seen)
		}
		if !strings.Contains(hot, "writes_per_second") {
			t.Errorf("no key is hot: %s", hot)
		}
	})
}

// A rate limit delays an application, and then refuses it. It holds up neither the other namespaces nor a backup.
func TestRateLimit(t *testing.T) {
	world(t, sim.Config{Seed: 9, Nodes: 1, Orchestrators: 1}, func(t *testing.T, w *sim.World) {
		settings := &adminv1.NamespaceSettings{MaxRatePerNode: new(uint64(100))}
		if _, err := w.Control("orch1").CreateNamespace(t.Context(), &adminv1.CreateNamespaceRequest{Name: "app", Settings: settings}); err != nil {
			t.Fatal(err)
		}
		c, in := w.Client(), client.Namespace("app")
		defer c.Close()
		began := time.Now()
		for i := range 600 {
			put(t, c, fmt.Sprint(i), "v", in)
		}
		if took := time.Since(began); took < 4900*time.Millisecond || took > 5100*time.Millisecond { // of virtual time
			t.Errorf("600 puts at 100 a second, after a burst of 100, take %s", took)
		}
		put(t, c, "large", strings.Repeat("v", 1_000_000), in)
		_, err := kvv1.NewKVServiceClient(w.Conn("node1")).Get(timeout(t, time.Second), &kvv1.GetRequest{Namespace: "app", Key: []byte("1")})
		if e := kverror.AsError(err); e == nil || e.Reason != kverror.ReasonRateLimited || e.RetryAfter == 0 {
			t.Errorf("a get after a large put: %v", err)
		}
		began = time.Now()
		put(t, c, "k", "v")
		if _, _, err := c.ScanPage(t.Context(), client.Range{}, nil, in, clientopt.Raw()); err != nil || time.Since(began) > 200*time.Millisecond {
			t.Errorf("another namespace and the scan of a backup take %s: %v", time.Since(began), err)
		}
		want(t, c, "1", "v", in) // the client tries again
	})
}
