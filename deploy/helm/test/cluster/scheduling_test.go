package cluster_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// scheduling has the real scheduler place the nodes of a release on machines that run nothing. A machine is named after its zone, and
// those of zone a are so large that the scheduler prefers them.
func (w *world) scheduling() {
	must(0, os.WriteFile(w.dir+"/scheduler.yaml", []byte(`
apiVersion: kubescheduler.config.k8s.io/v1
kind: KubeSchedulerConfiguration
clientConnection: {kubeconfig: kubeconfig}
leaderElection: {leaderElect: false}
profiles: [{plugins: {multiPoint: {disabled: [{name: VolumeBinding}, {name: VolumeZone}]}}}]`), 0o600))
	defer w.daemon("kube-scheduler", "--config=scheduler.yaml --secure-port=0")()
	for i, tc := range []struct {
		name, values, machines string
		hasZones               bool
		want                   string // the first letters of the nodes' machines
	}{
		{"by default", "--set insecure=true", "a1 a2 a3 b1 c1", true, "abc"},
		{"machines without zones", "--set insecure=true", "a1 b1 c1", false, "abc"},
		{"three of four zones", "--set insecure=true,nodes.replicas=6,nodes.zones={b,c,d}", "a1 b1 c1 d1", true, "bbccdd"},
	} {
		pool, ctx := fmt.Sprint("pool", i), context.Background()
		for name := range strings.FieldsSeq(tc.machines) {
			machine := &core.Node{ObjectMeta: meta.ObjectMeta{Name: name + "." + pool, Labels: map[string]string{"pool": pool, core.LabelHostname: name + "." + pool}}}
			if tc.hasZones {
				machine.Labels[core.LabelTopologyZone] = name[:1]
			}
			cores := map[bool]int{true: 64, false: 4}[name[0] == 'a']
			machine.Status.Capacity = core.ResourceList{"cpu": resource.MustParse(fmt.Sprint(cores)), "memory": resource.MustParse(fmt.Sprint(2*cores, "Gi")), "pods": resource.MustParse("100")}
			machine = must(w.api.CoreV1().Nodes().Create(ctx, machine, meta.CreateOptions{}))
			machine.Spec.Taints = nil // the API server has marked it as not ready
			must(w.api.CoreV1().Nodes().Update(ctx, machine, meta.UpdateOptions{}))
		}
		w.sh(fmt.Sprintf("set +B; helm install shop deploy/helm/kvasir -n %s --create-namespace --set tls.enabled=false,nodes.nodeSelector.pool=%[1]s,orchestrators.nodeSelector.pool=none %[2]s",
			pool, tc.values))
		var got []byte
		w.eventually(tc.name+": all nodes are placed", func() error {
			got = nil
			for _, pod := range must(w.api.CoreV1().Pods(pool).List(ctx, meta.ListOptions{FieldSelector: "spec.nodeName!="})).Items {
				got = append(got, pod.Spec.NodeName[0])
			}
			if len(got) < len(tc.want) {
				return fmt.Errorf("only those on %q", got)
			}
			return nil
		})
		if slices.Sort(got); string(got) != tc.want {
			w.t.Errorf("%s: the nodes are on %s, want %s", tc.name, got, tc.want)
		}
	}
}
