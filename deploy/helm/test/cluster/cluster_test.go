package cluster_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// TestCluster follows the manual with its own commands, without autonomy and under load.
func TestCluster(t *testing.T) {
	w := start(t, false)
	w.sameAsGolden()
	w.scheduling()
	w.trial()

	w.page("Certificates")
	w.sh("cd released\n" + strings.ReplaceAll(w.commands("Installation"), "REGISTRY/kvasir:VERSION", "$KVASIR_IMAGE-released"))
	l := startLoad(w, w.page("Users"))
	everything := func(string) bool { return true }
	lost := ""
	for _, s := range []struct {
		name string
		run  func()
		// mayFail reports whether requests to an address may fail. Nil: none may.
		mayFail func(address string) bool
	}{
		{"upgrade the released chart, and keep its image", w.upgradeChart, nil},
		{"upgrade the image", func() { w.roll(w.commands("Upgrades and evictions")) }, nil},
		{"roll back a stuck upgrade, as before 1.37", w.rollBack, nil},
		{"evict two at once", w.evictTwo, nil},
		{"renew the certificate", func() { w.renew(l) }, nil},
		{"more nodes", w.scaleUp, nil},
		{"fewer nodes", w.scaleDown, nil},
		{"more nodes, with the disk of a removed one", w.scaleUp, nil},
		{"larger disks", w.growDisks, nil},
		{"lose a machine with its disks", func() { w.loseMachine(&lost) }, func(address string) bool { return address == lost }},
		{"stop all and start again", w.stopAll, everything},
		{"uninstall and install again", w.reinstall, everything},
	} {
		began := time.Now()
		s.run()
		w.healthy()
		w.eventually("every key is read", l.readAll)
		succeeded, failed := l.take()
		t.Logf("%s: %s, %d requests succeeded and %d failed", s.name, time.Since(began).Round(time.Second), succeeded, len(slices.Concat(slices.Collect(maps.Values(failed))...)))
		for address, all := range failed {
			if s.mayFail == nil || !s.mayFail(address) {
				t.Errorf("%s: %d requests to %s failed: %v", s.name, len(all), address, errors.Join(all[:min(len(all), 5)]...))
			}
		}
		if succeeded == 0 || w.kubelet.exits.Load() > 0 {
			t.Errorf("%s: no request has succeeded, or containers have ended by themselves: %d", s.name, w.kubelet.exits.Load())
		}
	}
}

// commands returns the commands under a heading of the manual.
func (w *world) commands(heading string) string {
	w.t.Helper()
	const pages = "../../../../docs/operate/kubernetes"
	_, section, _ := strings.Cut(string(must(os.ReadFile(pages+".md")))+string(must(os.ReadFile(pages+"-by-hand.md"))), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	block := regexp.MustCompile("(?s)```sh\n(.*?)```").FindStringSubmatch(section)
	if block == nil {
		w.t.Fatalf("the manual has no commands under %s", heading)
	}
	return strings.ReplaceAll(block[1], "REGISTRY/kvasir:NEXT", "$KVASIR_IMAGE")
}

// page runs them, and returns the last line that they print.
func (w *world) page(heading string) string {
	w.t.Helper()
	out := w.sh(strings.ReplaceAll(w.commands(heading), "REGISTRY/kvasir:VERSION", "$KVASIR_IMAGE"))
	return out[strings.LastIndexByte(out, '\n')+1:]
}

// sameAsGolden shows that Helm renders what the test of package chart has checked.
func (w *world) sameAsGolden() {
	objects := func(manifests string) map[string]any {
		all := map[string]any{}
		for doc := range strings.SplitSeq(manifests, "---\n") {
			var o map[string]any
			if must(0, yaml.Unmarshal([]byte(doc), &o)); o != nil {
				all[fmt.Sprint(o["kind"], o["metadata"])] = o
			}
		}
		return all
	}
	for _, name := range []string{"trial", "secure", "everything", "autonomy"} {
		file := "deploy/helm/test/chart/testdata/" + name
		w.sh("helm lint --strict --kube-version 1.37.0 deploy/helm/kvasir -f " + file + ".yaml")
		if got := w.sh("helm template shop deploy/helm/kvasir --kube-version 1.37.0 -f " + file + ".yaml"); !reflect.DeepEqual(objects(got+"\n"), objects(w.sh("cat "+file+".golden"))) {
			w.t.Errorf("Helm renders other objects than %s.golden has:\n%s", file, got)
		}
	}
}

// trial installs a cluster without TLS, and then spreads it over zones and lets it reach a store for backups.
func (w *world) trial() {
	began := time.Now()
	if got := w.page("A trial"); got != "hello" {
		w.t.Fatalf("the trial prints %q", got)
	}
	w.t.Logf("the trial serves after %s", time.Since(began).Round(time.Second))
	r := must(http.NewRequest(http.MethodGet, "http://"+w.endpoints("demo")[0]+":7405/v1/kv/default/greeting", nil))
	r.Host = "demo.prod.svc:7405"
	if resp := must(new(http.Transport).RoundTrip(r)); resp.Body.Close() != nil || resp.StatusCode != http.StatusOK {
		w.t.Errorf("HTTP by the name of the Service: %s", resp.Status)
	}
	values, asked := w.serveS3()
	w.sh("helm upgrade demo deploy/helm/kvasir --reuse-values --set nodes.zones=3 --wait " + values)
	if out, err := w.try("kubectl exec demo-node-0 -- kvctl backup ls s3://backups"); !asked() {
		w.t.Errorf("the store was not asked: %s %v", out, err)
	}
	if nodes := w.sh("kubectl exec demo-node-0 -- kvctl node ls"); !regexp.MustCompile(`(?s)node-0[^\n]*zone0.*node-1[^\n]*zone1.*node-2[^\n]*zone2`).MatchString(sortedLines(nodes)) {
		w.t.Errorf("the nodes lack the zones of their machines:\n%s", nodes)
	}
	w.sh("helm uninstall demo --wait --cascade foreground && kubectl delete pvc -l 'kvasir.io/set in (demo-node,demo-orch)'")
	if left := w.sh("kubectl get pvc,pod -o name"); left != "" {
		w.t.Errorf("the trial leaves %s", left)
	}
}

func sortedLines(text string) string {
	return strings.Join(slices.Sorted(strings.Lines(text+"\n")), "")
}

// healthy waits until all Pods are ready and Kvasir says ok.
func (w *world) healthy() {
	w.t.Helper()
	w.eventually("the cluster is healthy", func() error {
		for _, set := range must(w.api.AppsV1().StatefulSets(namespace).List(context.Background(), meta.ListOptions{})).Items {
			if set.Status.ReadyReplicas != *set.Spec.Replicas || set.Status.Replicas != *set.Spec.Replicas {
				return fmt.Errorf("%s has %d ready Pods", set.Name, set.Status.ReadyReplicas)
			}
		}
		out, err := w.try("kubectl exec shop-node-0 -- kvctl health")
		if err == nil && !strings.HasPrefix(out, "ok") {
			err = errors.New(out)
		}
		return err
	})
}

func (w *world) pod(name string) core.Pod {
	if pod, err := w.api.CoreV1().Pods(namespace).Get(context.Background(), name, meta.GetOptions{}); err == nil {
		return *pod
	}
	return core.Pod{}
}

func (w *world) evictTwo() {
	evict := func(name string) error {
		return w.api.PolicyV1().RESTClient().Post().AbsPath("/api/v1/namespaces", namespace, "pods", name, "eviction").MaxRetries(0).
			Body(&policy.Eviction{ObjectMeta: meta.ObjectMeta{Name: name}}).Do(context.Background()).Error()
	}
	first, second := w.pod("shop-node-1"), w.pod("shop-node-2")
	w.eventually("the first is evicted", func() error { return evict(first.Name) })
	if err := evict(second.Name); !apierrors.IsTooManyRequests(err) {
		w.t.Errorf("the second eviction does not wait: %v", err)
	}
	w.eventually("the second is evicted", func() error { return evict(second.Name) })
	if now := w.pod(first.Name); now.UID == first.UID || !isReady(now) {
		w.t.Error("the second was evicted before the first was back")
	}
	w.replaced(second)
}

// replaced waits until another Pod of the same name is ready.
func (w *world) replaced(old core.Pod) {
	w.eventually(old.Name+" is back", func() error {
		if now := w.pod(old.Name); now.UID == old.UID || !isReady(now) {
			return errors.New("it is not ready")
		}
		return nil
	})
}

func (w *world) renew(l *load) {
	serial := func(address string) string {
		conn := must(tls.Dial("tcp", address+":7405", l.tls))
		defer conn.Close()
		return conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
	}
	old, starts := serial(w.endpoints("shop")[0]), w.kubelet.starts.Load()
	w.page("Renewing the certificate")
	w.eventually("all nodes show the new certificate", func() error {
		if slices.ContainsFunc(w.endpoints("shop"), func(address string) bool { return serial(address) == old }) {
			return errors.New("one has the old one")
		}
		return nil
	})
	w.noStartsSince(starts)
	for _, name := range []string{"shop", "shop.prod", "shop.prod.svc.cluster.local"} {
		if conn, err := tls.Dial("tcp", w.endpoints("shop")[0]+":7405", &tls.Config{RootCAs: l.tls.RootCAs, ServerName: name}); err != nil || conn.Close() != nil {
			w.t.Errorf("TLS by the name %s: %v", name, err)
		}
	}
}

func (w *world) noStartsSince(starts int64) {
	w.t.Helper()
	if more := w.kubelet.starts.Load() - starts; more != 0 {
		w.t.Errorf("%d containers were started again", more)
	}
}

// even waits until the cluster has so many nodes, with equal shares.
func (w *world) even(count int) {
	w.t.Helper()
	w.eventually(fmt.Sprint(count, " nodes share the slots"), func() error {
		out, err := w.try("kubectl exec shop-node-0 -- kvctl node ls -o json")
		var nodes []struct{ Slots int }
		if err == nil {
			err = json.Unmarshal([]byte(out), &nodes)
		}
		if err == nil && (len(nodes) != count || slices.ContainsFunc(nodes, func(n struct{ Slots int }) bool { return n.Slots != 3*256/count })) {
			err = fmt.Errorf("their slots are %v", nodes)
		}
		return err
	})
}

func (w *world) scaleUp() {
	starts := w.kubelet.starts.Load()
	w.page("More nodes")
	w.even(4)
	w.noStartsSince(starts + 1)
}

func (w *world) scaleDown() {
	w.page("Fewer nodes")
	w.even(3)
}

func (w *world) growDisks() {
	starts := w.kubelet.starts.Load()
	if _, err := w.try("helm upgrade shop deploy/helm/kvasir --reuse-values --set nodes.storage=50Gi --dry-run=client | sed -n '/^MANIFEST/,/^NOTES/{/^[MN]/!p}' | kubectl apply --dry-run=server -f -"); err == nil || !strings.Contains(err.Error(), "is invalid") {
		w.t.Errorf("an upgrade alone can change the size, so the manual can be simpler: %v", err)
	}
	w.page("Larger disks")
	if sizes := w.sh("kubectl get pvc -l kvasir.io/set=shop-node -o jsonpath={..spec.resources.requests.storage}"); sizes != "50Gi 50Gi 50Gi 50Gi" {
		w.t.Errorf("the claims have %s", sizes)
	}
	if kept := w.sh(`kubectl get pvc,pod -l kvasir.io/set=shop-node -o 'jsonpath={..argocd\.argoproj\.io/sync-options}'`); strings.Count(kept, "Prune=false,Delete=false") != 8 {
		w.t.Errorf("of 4 claims and 4 Pods, Argo CD keeps only: %s", kept)
	}
	w.healthy()
	w.noStartsSince(starts)
}

func (w *world) loseMachine(address *string) {
	node, orchestrator := w.pod("shop-node-1"), w.pod("shop-orch-1")
	*address = node.Status.PodIP
	w.kubelet.off.Store(true)
	must(docker("kill", network+"-"+node.Name, network+"-"+orchestrator.Name))
	w.eventually("the Service has noticed", func() error {
		if slices.Contains(w.endpoints("shop"), *address) {
			return errors.New("it has the Pod")
		}
		return nil
	})
	w.page("A lost machine or disk")
	w.kubelet.off.Store(false)
	w.replaced(node)
	if out := w.sh("kubectl exec shop-node-0 -- kvctl get key0 -r all"); out == "" {
		w.t.Error("the new node is ready, and key0 cannot be read from all replicas")
	}
	w.replaced(orchestrator)
	w.even(4)
}

func (w *world) stopAll() {
	w.kubelet.off.Store(true)
	for _, pod := range w.pods() {
		must(docker("kill", network+"-"+pod.Name))
	}
	w.eventually("no Pod is ready", func() error {
		if slices.ContainsFunc(w.pods(), isReady) {
			return errors.New("one is")
		}
		return nil
	})
	w.kubelet.off.Store(false)
}

func (w *world) reinstall() {
	w.sh(`helm get values shop -o yaml > values.yaml && helm uninstall shop --wait --cascade foreground
helm install shop deploy/helm/kvasir -f values.yaml --wait`)
	w.even(4)
}
