package cluster_test

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	core "k8s.io/api/core/v1"
)

func TestAutonomyScales(t *testing.T) {
	w := start(t, true)
	s := openShop(w, "--set autonomy.enabled=true")
	s.step("a launch that fails", 3, s.failToLaunch)
	s.step("more load", 5, func() {
		w.sh(upgrade + "--set autonomy.scaling.max_capacity=5,autonomy.scaling.target_operations=200 " +
			"--set autonomy.scaling.scale_up_cooldown=20s,autonomy.scaling.scale_down_cooldown=2s")
		s.reads = 40
		s.checkClient()
		s.says("kubectl get statefulset", `shop-node\d`)
		s.killLeader()
	})
	nodes := w.sh(kvctl + "node ls")
	if got := []int{strings.Count(nodes, "zone0"), strings.Count(nodes, "zone1"), strings.Count(nodes, "zone2")}; !slices.Equal(got, []int{2, 2, 1}) {
		t.Errorf("the zones are uneven:\n%s", nodes)
	}
	s.step("less load", 3, func() {
		s.reads = 1
		s.checkClient()
		s.says(kvctl+"events --subject capacity", `node\d leaves`)
		s.killLeader()
	})
}

func TestAutonomyHeals(t *testing.T) {
	w := start(t, true)
	s := openShop(w, "")
	s.step("turn autonomy on", 4, func() {
		w.page("Autonomy")
		w.sh(upgrade + "--set autonomy.scaling.min_capacity=4")
	})
	s.step("larger disks, while the API server is away", 4, s.growWithoutAPI)
	s.step("versions that do not start", 4, s.badVersions)
	s.step("upgrade while a Pod is down", 4, s.upgradeWithPodDown)
	s.step("uninstall and install again", 4, s.installAgain)
	s.step("no room for a node", 4, s.keepClaimWithoutRoom)
	s.step("lose a machine with a node and an orchestrator", 4, s.loseMachineOfChart)
	s.step("lose the machine of a launched node", 4, func() {
		s.cutPower(w.pod("shop-node1-0"), 7)
		s.says(kvctl+"events --subject provision", "node1 has ended")
	})
}

// TestContract runs the tests that all provisioners pass, with the rights of the chart. No orchestrator runs.
func TestContract(t *testing.T) {
	w := start(t, true)
	w.sh(`helm install shop deploy/helm/kvasir --set image=$KVASIR_IMAGE,tls.enabled=false,insecure=true,autonomy.enabled=true,stopWaitSeconds=0 \
	--set nodes.replicas=1,orchestrators.nodeSelector.pool=none
kubectl create token shop-orch > token && echo prod > namespace && cp certificates/apiserver.crt ca.crt`)
	cmd := exec.Command("go", "test", "-C", "../../../..", "-count=1", "-run=^TestContract$", "./internal/control/kubernetes", "-server", w.config.Host, "-account", w.dir)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		t.Error(err)
	}
	if left := w.sh("kubectl get statefulset,pod,pvc -l kvasir.io/node -o name"); left != "" {
		t.Errorf("%s is left", left)
	}
}

func (s *shop) failToLaunch() {
	s.kubelet.noImages.Store(true)
	s.sh("kubectl create quota few --hard=pods=6 && kubectl cordon machine3\n" + upgrade + "--set autonomy.scaling.min_capacity=4,autonomy.scaling.max_capacity=4")
	s.says(kvctl+"health", ".*exceeded quota.*")
	s.sh("kubectl delete quota few\n" + upgrade + "--set autonomy.scaling.min_capacity=3")
	s.says(kvctl+"health", ".*Unschedulable: 0/6 nodes.*")
	s.sh("kubectl uncordon machine3")
	s.says(kvctl+"health", ".*ErrImagePull.*")
	s.says(kvctl+"health", "the launch of node1 was given up.*")
	for _, reason := range []string{"exceeded quota", "Unschedulable", "ErrImagePull"} {
		s.says(kvctl+"events --subject provision --limit 100", reason)
	}
	s.settled(3)
	s.kubelet.noImages.Store(false)
}

func (s *shop) growWithoutAPI() {
	starts := s.kubelet.starts.Load()
	s.kubelet.apiAway.Store(true)
	s.sh(upgrade + "--set nodes.growTo=50Gi,orchestrators.growTo=3Gi")
	s.says(kvctl+"health", "no node is launched.*the API server does not answer.*")
	s.kubelet.apiAway.Store(false)
	s.says("kubectl get pvc -o jsonpath={..spec.resources.requests.storage}", "^50Gi 50Gi 50Gi 50Gi 3Gi 3Gi 3Gi$")
	s.noStartsSince(starts)
}

// touched returns the Pods that were replaced, or told to stop.
func (s *shop) touched(before []core.Pod) (names []string) {
	for _, old := range before {
		if now := s.pod(old.Name); now.UID != old.UID || now.DeletionTimestamp != nil {
			names = append(names, old.Name)
		}
	}
	return names
}

// fewPlans is a time in which the leader makes several plans.
const fewPlans = 12 * time.Second

func (s *shop) badVersions() {
	for value, first := range map[string]string{"image=kvasir:misspelt": "shop-orch-2", "nodes.podAnnotations.stuck=shop-node-2": "shop-node-2"} {
		before := s.pods()
		s.sh(upgrade + "--set " + value)
		s.says("kubectl get pod "+first, "Pending|ErrImagePull")
		s.says(kvctl+"health", "an upgrade is in progress: Pod "+first+" is not ready")
		time.Sleep(fewPlans)
		stuck := s.pod(first)
		s.sh("helm rollback shop")
		s.replaced(stuck)
		if got := s.touched(before); !slices.Equal(got, []string{first}) {
			s.t.Errorf("%s has stopped %v", value, got)
		}
	}
}

// upgradeWithPodDown uses the StatefulSet controller of versions before 1.37. Later, a drain competes with the upgrade.
func (s *shop) upgradeWithPodDown() {
	s.runControllers("MaxUnavailableStatefulSet=false")
	before := s.pods()
	s.kubelet.down.Store("shop-node-1", true)
	s.lost = []string{s.pod("shop-node-1").Status.PodIP}
	must(docker("kill", network+"-shop-node-1"))
	s.sh(upgrade + "--set image=$KVASIR_IMAGE-next --wait")
	s.says(kvctl+"health", "an upgrade is in progress: Pod shop-node-1 is not ready")
	time.Sleep(fewPlans)
	if got := s.touched(before); slices.ContainsFunc(got, func(name string) bool { return name != "shop-node-1" && !strings.Contains(name, "orch") }) {
		s.t.Errorf("the upgrade has stopped %v", got)
	}
	s.kubelet.down.Delete("shop-node-1")
	s.says("kubectl get pod shop-node-2", "Terminating")
	s.killLeader()
	drained := make(chan error, 1)
	go func() {
		_, err := s.try(fmt.Sprintf("kubectl drain %s && kubectl uncordon %[1]s", s.pod("shop-node-1").Spec.NodeName))
		drained <- err
	}()
	s.eventually("all Pods are upgraded", func() error {
		ready := slices.DeleteFunc(s.pods(), func(p core.Pod) bool { return !isReady(p) || p.Spec.Subdomain != "shop-node" })
		if len(ready) < 3 {
			s.t.Errorf("only %d of 4 nodes are ready", len(ready))
		}
		if images := s.sh("kubectl get pod -o jsonpath={..spec.containers[0].image}"); strings.Count(images, "-next") < 7 || len(drained) == 0 {
			return fmt.Errorf("they run %s", images)
		}
		return nil
	})
	must(0, <-drained)
}

const claimIDs = "kubectl get pvc -o jsonpath={..uid}"

func (s *shop) installAgain() {
	claims := s.sh(claimIDs)
	s.stopped = true
	s.sh("helm get values shop -o yaml > values.yaml && helm uninstall shop")
	s.says("kubectl get statefulset,pod,role -o name", "^$")
	s.sh("helm install shop deploy/helm/kvasir -f values.yaml")
	if s.settled(4); s.sh(claimIDs) != claims {
		s.t.Error("the claims have changed")
	}
}

func (s *shop) keepClaimWithoutRoom() {
	claims, node := s.sh(claimIDs), s.pod("shop-node-1")
	zone := " -l " + core.LabelTopologyZone + "=" + node.Labels[core.LabelTopologyZone]
	s.sh("kubectl cordon" + zone + " && kubectl delete pod shop-node-1")
	s.says(kvctl+"health", "claim data-shop-node-1 is kept until .*Unschedulable")
	s.sh("kubectl uncordon" + zone)
	if s.settled(4); s.sh(claimIDs) != claims {
		s.t.Error("the claims have changed")
	}
}

// cutPower loses the machine of a Pod, and adds another one to its zone. Nobody tells Kubernetes.
func (s *shop) cutPower(of core.Pod, next int) {
	s.lost = append(s.lost, of.Status.PodIP)
	s.kubelet.down.Store(of.Spec.NodeName, true)
	s.kubelet.addMachine(next, int(of.Labels[core.LabelTopologyZone][len("zone")]-'0'))
}

func (s *shop) loseMachineOfChart() {
	node, claims := s.pod("shop-node-1"), strings.Fields(s.sh(claimIDs))
	victims := slices.DeleteFunc(s.pods(), func(p core.Pod) bool { return p.Spec.NodeName != node.Spec.NodeName })
	s.cutPower(node, 6)
	s.says("kubectl get pod shop-node-1", "Pending")
	s.killLeader()
	for _, pod := range victims {
		s.replaced(pod)
		s.says(kvctl+"events --subject provision", "deleting claim data-"+pod.Name)
	}
	left := s.sh(claimIDs)
	if gone := slices.DeleteFunc(claims, func(id string) bool { return strings.Contains(left, id) }); len(gone) != 2 || len(victims) != 2 {
		s.t.Errorf("%d claims were deleted for %d Pods", len(gone), len(victims))
	}
	s.sh(kvctl + "get key0 -r all")
}
