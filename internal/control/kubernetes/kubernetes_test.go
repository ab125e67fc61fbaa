package kubernetes

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/test/harness/contract"
)

var (
	server  = flag.String("server", "", "URL of the API server that make test-kubernetes has started")
	account = flag.String("account", "", "directory of its ServiceAccount")
)

func node(name string) provision.Node {
	return provision.Node{Name: name, Zone: "z1", ClusterID: "ours"}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestContract(t *testing.T) {
	if *server == "" {
		synctest.Test(t, func(t *testing.T) {
			_, p := newFake(t)
			testContract(t, p)
		})
		return
	}
	p, err := New(provision.Config{Cluster: "shop", Timeout: 3 * time.Minute}, *server, *account)
	must(t, err)
	testContract(t, p)
}

func testContract(t *testing.T, p *Provisioner) {
	contract.Test(t, contract.Provisioner{
		Launch: func(ctx context.Context, name string) error { return p.Launch(ctx, node(name)) },
		End:    func(ctx context.Context, name string) error { return p.End(ctx, node(name)) },
		HasDisk: func(name string) bool {
			r, err := p.read(t.Context(), name)
			must(t, err)
			return r.claim != nil
		},
		Running: func(ctx context.Context) (map[string]string, error) {
			all, err := p.List(ctx)
			running := map[string]string{}
			for _, i := range all {
				if i.Running {
					running[i.Name] = i.ID
				}
			}
			return running, err
		},
	})
}

// Any request of a launch and an end is throttled, and any other one loses its reply.
func TestNothingIsDoneTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for i := range 30 * 30 {
			f, p := newFake(t)
			f.throttled, f.unanswered = i/30, i%30
			for _, call := range []func(context.Context, provision.Node) error{p.Launch, p.End} {
				err := provision.ErrTryAgain
				for try := 0; try < 3 && errors.Is(err, provision.ErrTryAgain); try++ {
					err = call(t.Context(), node("node6"))
				}
				must(t, err)
			}
			if f.changes != 4 || len(f.objects) != 1 {
				t.Fatalf("requests %d and %d fail: %d changes leave %v", f.throttled, f.unanswered, f.changes, f.objects)
			}
		}
	})
}

func TestWhatIsNotOursStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, p := newFake(t)
		must(t, p.Launch(t.Context(), provision.Node{Name: "node6", ClusterID: "earlier"}))
		delete(f.objects, "statefulsets/shop-node6")
		if err := p.Launch(t.Context(), node("node6")); err == nil || !strings.Contains(err.Error(), "data-shop-node6-0 belongs to another cluster") {
			t.Error(err)
		}
		for _, name := range []string{"node6", "node", "shop-node-0"} {
			must(t, p.End(t.Context(), node(name)))
		}
		if f.changes != 1 {
			t.Errorf("only %v are left", f.objects)
		}
	})
}

func TestCopyOfTheChart(t *testing.T) {
	var chart statefulSet
	must(t, json.Unmarshal([]byte(chartSet), &chart))
	body, err := json.Marshal(release("shop").creation(&chart, node("node6")).body)
	must(t, err)
	for text, want := range map[string]bool{
		"ofALaterVersion": true, `"storage":"50Gi"`: true, "--name=node6": true, `"topology.kubernetes.io/zone":"z1"`: true, `"uid":"chart"`: true,
		"topologySpreadConstraints": false, "app.kubernetes.io/instance": false,
	} {
		if strings.Contains(string(body), text) != want {
			t.Errorf("%s in %s: want %t", text, body, want)
		}
	}
}

func TestUnusedClaims(t *testing.T) {
	made := time.Unix(1000, 0)
	launched := map[string]string{labelRelease: "shop", labelCluster: "ours", labelNode: "node6"}
	for _, tc := range []struct {
		id, want string
		members  map[string]provision.Member
	}{
		{"ours", "", nil},
		{"ours", "", map[string]provision.Member{"shop-node-3": {Ended: made.Add(time.Hour), Needed: "degraded"}}},
		{"ours", "launching node6 again", map[string]provision.Member{"node6": {Dead: true}, "shop-node-3": {Dead: true}}},
		{"later", "", map[string]provision.Member{"node6": {}}},
		{"ours", "", map[string]provision.Member{"node6": {Ended: made}, "shop-node-3": {Ended: made.Add(-time.Hour)}}},
		{"ours", "deleting claim data-shop-node-3", map[string]provision.Member{"shop-node-3": {Ended: made.Add(time.Hour)}}},
	} {
		s, c := healthy.observe()
		s.claims["data-shop-node6-0"] = &claim{metadata: metadata{Labels: launched}}
		s.claims["data-shop-node-3"] = &claim{metadata: metadata{Name: "data-shop-node-3", CreationTimestamp: made, Labels: map[string]string{labelSet: "shop-node"}}}
		c.ID, c.Members = tc.id, tc.members
		if steps := newPlan(s, c).steps; len(steps) != min(1, len(tc.want)) || len(steps) == 1 && !strings.HasPrefix(steps[0].what, tc.want) {
			t.Errorf("%+v: %v", tc, steps)
		}
	}
}

func TestWhatOnlyLooksLikeALostMachine(t *testing.T) {
	unschedulable := healthy.with(0, modelReplica{pod: modelPod{phase: pending, revision: 1}, claim: intact.claim, machineLost: true})
	unschedulable.revision = 1
	terminating := healthy.with(0, modelReplica{pod: modelPod{phase: starting, terminating: true}, claim: intact.claim})
	for name, tc := range map[string]struct {
		world
		change func(*pod, *provision.Cluster)
	}{
		"a template that fits nowhere": {unschedulable, func(p *pod, _ *provision.Cluster) { p.Status.Conditions[2].Message = "Insufficient cpu" }},
		"a freeze":                     {unschedulable, func(_ *pod, c *provision.Cluster) { c.ReplaceAfter = 0 }},
		"not dead yet":                 {unschedulable, func(_ *pod, c *provision.Cluster) { clear(c.Members) }},
		"just deleted":                 {terminating, func(p *pod, _ *provision.Cluster) { p.DeletionTimestamp = time.Unix(1, 0) }},
	} {
		s, c := tc.observe()
		lost := newPlan(s, c).steps
		if tc.change(s.pods["shop-node-0"], &c); len(lost) != 1 || len(newPlan(s, c).steps) != 0 {
			t.Errorf("%s: %v, and for a lost machine %v", name, newPlan(s, c).steps, lost)
		}
	}
}
