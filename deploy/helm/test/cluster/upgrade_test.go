package cluster_test

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// roll runs commands that change the Pods of both sets, and watches that only one of each is down at a time.
func (w *world) roll(commands string) {
	before, done := w.pods(), make(chan error)
	go func() {
		_, err := w.try(commands)
		done <- err
	}()
	for upgraded := false; !upgraded; {
		select {
		case err := <-done:
			if upgraded = true; err != nil {
				w.t.Fatal(err)
			}
		case <-time.After(200 * time.Millisecond):
		}
		ready := map[string]int{}
		for _, pod := range w.pods() {
			if isReady(pod) {
				ready[pod.Spec.Subdomain]++
			}
		}
		if ready["shop-node"] < 2 || ready["shop-orch"] < 2 {
			w.t.Errorf("during the upgrade these Pods are ready: %v", ready)
		}
	}
	for i, pod := range w.pods() {
		if pod.UID == before[i].UID {
			w.t.Errorf("%s was not replaced", pod.Name)
		}
	}
}

// upgradeChart takes a release of the released chart to today's. The API server also accepts what the other ways to upgrade send.
func (w *world) upgradeChart() {
	w.sh(`helm get values shop -o yaml > values.yaml
helm template shop deploy/helm/kvasir --kube-version 1.37.0 -f values.yaml > manifests.yaml
kubectl apply --dry-run=server -f manifests.yaml
kubectl apply --dry-run=server --server-side --force-conflicts -f manifests.yaml`)
	w.roll("helm upgrade shop deploy/helm/kvasir --reuse-values --wait")
}

// rollBack has an upgrade get stuck at the second node. Without the feature gate, the rollback then begins with the third.
func (w *world) rollBack() {
	w.runControllers("MaxUnavailableStatefulSet=false")
	w.sh("helm upgrade shop deploy/helm/kvasir -f values.yaml --set image=$KVASIR_IMAGE --set nodes.podAnnotations.stuck=shop-node-1")
	w.eventually("the upgrade is stuck", func() error {
		if w.pod("shop-node-1").Annotations["stuck"] == "" {
			return errors.New("it has not reached the second node")
		}
		return nil
	})
	third := w.pod("shop-node-2")
	rollback, deletion, _ := strings.Cut(w.commands("Going back"), "\n")
	w.sh(rollback)
	// The second warning comes after a minute.
	w.eventually("the third node waits for the second", func() error {
		log, _ := docker("logs", network+"-"+third.Name)
		if w.pod(third.Name).UID != third.UID {
			w.t.Fatal("two of three nodes are down")
		}
		if strings.Count(log, `not stopping yet: the cluster needs this process" reason="shop-node-1`) < 2 {
			return fmt.Errorf("its log is\n%s", log)
		}
		return nil
	})
	w.sh(deletion)
	w.replaced(third)
	w.healthy()
	w.runControllers("")
}
