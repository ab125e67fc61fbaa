package kubernetes

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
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
	const name, trial = "shop-node-0", "shop-node-0-trial"
	tried := healthy.with(0, modelReplica{pod: modelPod{phase: pending}, claim: intact.claim, machineLost: true, trial: modelPod{phase: serving}})
	terminating := healthy.with(0, modelReplica{pod: modelPod{phase: starting, terminating: true}, claim: intact.claim})
	ended := func(ago time.Duration) func(*plan) {
		return func(p *plan) { p.pods[trial].Status.ContainerStatuses[0].State.Terminated.FinishedAt = p.now.Add(-ago) }
	}
	keep := func(text string) func(*plan) {
		return func(p *plan) {
			p.chart(roleNode).Annotations = map[string]string{annotationKeepClaims: text}
			p.pods[name].Status.Conditions[0].LastTransitionTime = p.now.Add(-time.Hour)
		}
	}
	for what, tc := range map[string]struct {
		world
		change func(*plan)
	}{
		"no trial yet":           {tried, func(p *plan) { delete(p.pods, trial) }},
		"a trial without room":   {tried, func(p *plan) { p.pods[trial] = &pod{metadata: p.pods[trial].metadata} }},
		"a failed trial":         {tried, func(p *plan) { p.pods[trial].Status.ContainerStatuses[0].State.Terminated.Reason = "Error" }},
		"a trial in its place":   {tried, func(p *plan) { p.pods[trial].Status.Phase = "Running" }},
		"a place just freed":     {tried, ended(time.Second)},
		"an old trial":           {tried, ended(time.Hour)},
		"a trial of another Pod": {tried, func(p *plan) { p.pods[name].UID = "next" }},
		"a place that is taken":  {tried, func(p *plan) { p.pods["shop-node-1"].Status.Conditions[2].LastTransitionTime = p.now }},
		"a static volume":        {tried, func(p *plan) { p.claims[claimPrefix+name].Annotations = nil }},
		"replaced, without room": {tried, func(p *plan) { p.Members[name] = provision.Member{Ended: p.now}; delete(p.pods, trial) }},
		"kept for a while":       {tried, keep("2h")},
		"kept forever":           {tried, keep("forever")},
		"a freeze":               {tried, func(p *plan) { p.ReplaceAfter = 0 }},
		"not dead yet":           {tried, func(p *plan) { clear(p.Members) }},
		"just deleted":           {terminating, func(p *plan) { p.pods[name].DeletionTimestamp = p.now }},
		"draining for 10 minutes": {terminating, func(p *plan) {
			p.pods[name].DeletionTimestamp, p.pods[name].DeletionGracePeriodSeconds = p.now.Add(72*time.Minute), 82*60
		}},
	} {
		lost := newPlan(tc.observe())
		tc.change(lost)
		steps := slices.DeleteFunc(newPlan(lost.snapshot, lost.Cluster).steps, func(s step) bool { return strings.Contains(s.what, trial) })
		if len(lost.steps) != 1 || lost.steps[0].method != http.MethodDelete || len(steps) != 0 {
			t.Errorf("%s: %v, and for a lost machine %v", what, steps, lost.steps)
		}
	}
}

func TestTrialPod(t *testing.T) {
	r := replica{podName: "shop-node-0", pod: &pod{}}
	must(t, json.Unmarshal([]byte(chartSet), &r.set))
	r.set.Spec.Template = []byte(`{"metadata": {"labels": {"app.kubernetes.io/component": "node", "kvasir.io/set": "shop-node"}},
		"spec": {"affinity": {}, "containers": [{"name": "kvnode", "command": ["/bin/kvnode", "--config"], "startupProbe": {}, "resources": {}}]}}`)
	body, err := json.Marshal(r.trialCreation().body)
	must(t, err)
	for text, want := range map[string]bool{
		`"args":["version"],"command":["/bin/kvnode"],"name":"kvnode","resources":{}}`: true, "affinity": true, "20Gi": true, labelSet: true, labelComponent: false,
	} {
		if strings.Contains(string(body), text) != want {
			t.Errorf("%s in %s: want %t", text, body, want)
		}
	}
}

func TestALaunchedSetIsScaledBack(t *testing.T) {
	for _, replicas := range []int{0, 2} {
		s, c := healthy.observe()
		set := &statefulSet{metadata: metadata{Name: "shop-node6", Labels: map[string]string{labelRelease: "shop", labelNode: "node6"}}}
		s.sets[set.Name], set.Spec.Replicas = set, replicas
		if steps := newPlan(s, c).steps; len(steps) != 1 || !strings.Contains(fmt.Sprint(steps[0].body), "path:/spec/replicas value:1") {
			t.Errorf("%d replicas: %v", replicas, steps)
		}
	}
}

func TestANewAuthorityNeedsNoRestart(t *testing.T) {
	server, dir := httptest.NewTLSServer(nil), t.TempDir()
	defer server.Close()
	trust := func(der []byte) {
		must(t, os.WriteFile(dir+"/ca.crt", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	former, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
	must(t, errors.Join(err, os.WriteFile(dir+"/token", nil, 0o600), os.WriteFile(dir+"/namespace", []byte("prod"), 0o600)))
	trust(former)
	a, err := newAPI(server.URL, dir)
	must(t, err)
	if _, err := get[pod](t.Context(), a, pods, "a"); err == nil {
		t.Error("an unknown authority is trusted")
	}
	trust(server.Certificate().Raw)
	_, err = get[pod](t.Context(), a, pods, "a")
	must(t, err)
}
