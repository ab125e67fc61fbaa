package chart_test

import (
	"crypto/x509"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/kubernetes/pkg/apis/apps"
	"k8s.io/kubernetes/pkg/apis/core"
)

// The tests of this file check what other software and the manual rely on.

const manual = "../../../../docs/operate/kubernetes.md"

// secure renders the chart with TLS and further values.
func secure(t *testing.T, given, kubernetes string) (manifests, notes string) {
	t.Helper()
	manifests, notes, err := render(overlay(parse(read("testdata/secure.yaml")), parse(given)), kubernetes)
	if err != nil {
		t.Fatal(err)
	}
	return manifests, notes
}

func sets(t *testing.T, given, kubernetes string) map[string]*apps.StatefulSet {
	t.Helper()
	manifests, _ := secure(t, given, kubernetes)
	return objects[*apps.StatefulSet](manifests)
}

// Argo CD deletes a claim that has the label of the instance, once no StatefulSet of the matching name exists.
func TestArgoCDKeepsClaims(t *testing.T) {
	const label, annotation, keep = "app.kubernetes.io/instance", "argocd.argoproj.io/sync-options", "Prune=false,Delete=false"
	for name, set := range sets(t, "{}", "") {
		if set.Annotations[annotation] != keep {
			t.Errorf("Argo CD may delete %s, and then its claims", name)
		}
	}
	before, _, _ := strings.Cut(read(strings.Replace(manual, ".md", "-by-hand.md", 1)), "kubectl delete statefulset")
	if recipe := before[strings.LastIndex(before, "```sh"):]; !regexp.MustCompile(`annotate pvc,pod .*` + annotation + "=" + keep + ` &&\n(.* &&\n)*$`).MatchString(recipe) {
		t.Errorf("the manual deletes a StatefulSet whose claims and Pods may be unprotected:\n%s", recipe)
	}
	for name, set := range sets(t, "selectByInstance: false", "") {
		if set.Spec.Selector.MatchLabels[label]+set.Spec.VolumeClaimTemplates[0].Labels[label] != "" || set.Spec.Selector.MatchLabels["kvasir.io/set"] != name {
			t.Errorf("%s selects by %v", name, set.Spec.Selector)
		}
	}
}

// A Pod has the time to wait for the others, and then to wait twice for any drain_timeout that a node accepts, and to close.
func TestStopIsNotCutShort(t *testing.T) {
	for name, set := range sets(t, "{}", "") {
		spec := set.Spec.Template.Spec
		c, left := spec.Containers[0], time.Duration(*spec.TerminationGracePeriodSeconds)*time.Second-time.Minute
		if i := slices.IndexFunc(c.Env, func(e core.EnvVar) bool { return e.Name == strings.ToUpper(c.Name)+"_STOP_WAIT" }); i < 0 {
			t.Errorf("%s stops while others are down", name)
		} else {
			left -= must(time.ParseDuration(c.Env[i].Value))
		}
		if left < 0 || c.LivenessProbe.TerminationGracePeriodSeconds == nil {
			t.Errorf("%s is killed too early, or too late if it hangs", name)
		}
		if c.Name == "kvnode" {
			tooLong := (left - time.Duration(c.Lifecycle.PreStop.Sleep.Seconds)*time.Second) / 2
			if out, _ := exec.Command("../../../../bin/deploy/kvnode", "config", "print", "--drain_timeout", tooLong.String()).CombinedOutput(); tooLong < 0 || !strings.Contains(string(out), "drain_timeout: ") {
				t.Errorf("a node accepts a drain_timeout of %s, and is killed before its end", tooLong)
			}
		}
	}
}

func TestZones(t *testing.T) {
	for given, want := range map[string]core.UnsatisfiableConstraintAction{"{}": core.ScheduleAnyway, "nodes: {zones: 3}": core.DoNotSchedule} {
		for name, set := range sets(t, given, "v1.30.0") {
			spec := set.Spec.Template.Spec
			if !slices.ContainsFunc(spec.TopologySpreadConstraints, func(c core.TopologySpreadConstraint) bool {
				return c.TopologyKey == "topology.kubernetes.io/zone" && c.WhenUnsatisfiable == want
			}) || len(spec.Containers[0].Args) > 0 {
				t.Errorf("%s: %s has %v and the arguments %v", given, name, spec.TopologySpreadConstraints, spec.Containers[0].Args)
			}
		}
		if _, notes := secure(t, given, ""); strings.Contains(notes, "may be in one zone") != (want == core.ScheduleAnyway) {
			t.Errorf("%s: the notes are\n%s", given, notes)
		}
	}
}

func TestNodesShareNoMachineUnlessAllowed(t *testing.T) {
	for given, want := range map[string]bool{
		"{}": true, "onePerMachine: false": false,
		"{insecure: true, tls: {enabled: false}}": false, "{insecure: true, tls: {enabled: false}, onePerMachine: true}": true,
	} {
		for name, set := range sets(t, given, "") {
			required := set.Spec.Template.Spec.Affinity.PodAntiAffinity.RequiredDuringSchedulingIgnoredDuringExecution
			if (len(required) > 0) != want {
				t.Errorf("%s: %s requires %v", given, name, required)
			}
		}
	}
}

// helm template may take an old cluster for a new one, which then tells no Pod its zone.
func TestNodeRefusesAnUnknownZone(t *testing.T) {
	c := sets(t, "nodes: {replicas: 6, zones: 3}", "")["shop-node"].Spec.Template.Spec.Containers[0]
	for zone, want := range map[string]string{"": "zone is empty", "eu-1a": "zone: eu-1a"} {
		args := "config print --insecure --name n --data_dir /data --orchestrators o:7390 --advertise n:7400 --admin_advertise n:7401 --gossip_advertise n:7402 "
		cmd := exec.Command("../../../../bin/deploy/kvnode", strings.Fields(args+strings.ReplaceAll(strings.Join(c.Args, " "), "$(KVNODE_ZONE)", zone))...)
		cmd.Env = []string{"KVNODE_ZONE=" + zone}
		if out, err := cmd.CombinedOutput(); (err != nil) != (zone == "") || !strings.Contains(string(out), want) {
			t.Errorf("in zone %q: %v: %.200s", zone, err, out)
		}
	}
}

// Istio takes the name of a port for its protocol unless appProtocol says otherwise.
func TestMeshesPassOnTLS(t *testing.T) {
	manifests, _ := secure(t, "{}", "")
	for name, service := range objects[*core.Service](manifests) {
		for _, port := range service.Spec.Ports {
			if port.AppProtocol == nil || *port.AppProtocol != "tcp" {
				t.Errorf("port %s of %s is not declared as TCP", port.Name, name)
			}
		}
	}
}

func TestValuesReachThePods(t *testing.T) {
	all := sets(t, read("testdata/everything.yaml"), "")
	for name, inject := range map[string]string{"shop-node": "true", "shop-orch": "false"} {
		pod := all[name].Spec.Template
		if pod.Labels["sidecar.istio.io/inject"] != inject || pod.Annotations["team"] != "shop" {
			t.Errorf("%s has %v and %v", name, pod.Labels, pod.Annotations)
		}
		if c := pod.Spec.SecurityContext; c.RunAsUser != nil || c.FSGroup != nil || !*c.RunAsNonRoot {
			t.Errorf("%s has the security context %+v", name, c)
		}
		if (pod.Spec.ServiceAccountName == "backups") != (name == "shop-node") {
			t.Errorf("%s has the account %q", name, pod.Spec.ServiceAccountName)
		}
	}
}

// The manual's certificate is valid for all names of the Service, and for those of the Pods.
func TestNamesInTheCertificate(t *testing.T) {
	certificate := x509.Certificate{DNSNames: strings.Split(regexp.MustCompile(`--host '(.*)'`).FindStringSubmatch(read(manual))[1], ",")}
	manifests, _ := secure(t, "{}", "")
	hosts := parse(objects[*core.ConfigMap](manifests)["shop-config"].Data["kvnode.yaml"])["http_hosts"].([]any)
	for _, host := range append(hosts, "shop-node-0.shop-node.prod.svc", "shop-orch-0.shop-orch.prod.svc") {
		if err := certificate.VerifyHostname(host.(string)); err != nil {
			t.Error(err)
		}
	}
}
