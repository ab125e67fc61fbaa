package chart_test

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/kubernetes/pkg/api/legacyscheme"
	"k8s.io/kubernetes/pkg/api/pod"
	"k8s.io/kubernetes/pkg/apis/apps"
	_ "k8s.io/kubernetes/pkg/apis/apps/install"
	appsvalidation "k8s.io/kubernetes/pkg/apis/apps/validation"
	"k8s.io/kubernetes/pkg/apis/core"
	_ "k8s.io/kubernetes/pkg/apis/core/install"
	corevalidation "k8s.io/kubernetes/pkg/apis/core/validation"
	"k8s.io/kubernetes/pkg/apis/networking"
	_ "k8s.io/kubernetes/pkg/apis/networking/install"
	networkingvalidation "k8s.io/kubernetes/pkg/apis/networking/validation"
	"k8s.io/kubernetes/pkg/apis/policy"
	_ "k8s.io/kubernetes/pkg/apis/policy/install"
	policyvalidation "k8s.io/kubernetes/pkg/apis/policy/validation"
	"k8s.io/kubernetes/pkg/apis/rbac"
	_ "k8s.io/kubernetes/pkg/apis/rbac/install"
	rbacvalidation "k8s.io/kubernetes/pkg/apis/rbac/validation"
)

var update = flag.Bool("update", false, "write the golden files")

func TestRendered(t *testing.T) {
	for name, versions := range map[string][]string{
		"trial": {"v1.30.0", "v1.37.0"}, "secure": {"v1.30.0", "v1.37.0"}, "everything": {"v1.35.1-vendor.1", "v1.37.0"}, "autonomy": {"v1.37.0"},
	} {
		for _, version := range versions {
			t.Run(name+" on "+version, func(t *testing.T) {
				manifests, notes, err := render(parse(read("testdata/"+name+".yaml")), version)
				if err != nil {
					t.Fatal(err)
				}
				golden, got := "testdata/"+name+".golden", manifests+"# "+strings.ReplaceAll(strings.TrimSpace(notes), "\n", "\n# ")+"\n"
				if *update {
					must(0, os.WriteFile(golden, []byte(got), 0o644))
				}
				if got != read(golden) {
					t.Errorf("the chart no longer gives %s: run this test with -update, and read the difference", golden)
				}
				for _, doc := range strings.Split(manifests, "---\n")[1:] {
					if problems := validate(t, doc); len(problems) > 0 {
						t.Errorf("%v in\n%s", problems, doc)
					}
				}
			})
		}
	}
}

// decode decodes an object strictly, and applies the defaults of the API server.
func decode(doc string) (runtime.Object, error) {
	doc = strings.Replace(doc, "\nmetadata:\n", "\nmetadata:\n  namespace: prod\n", 1)
	object, _, err := serializer.NewCodecFactory(legacyscheme.Scheme, serializer.EnableStrict).UniversalDecoder().Decode([]byte(doc), nil, nil)
	if s, ok := object.(*core.Service); ok && s.Spec.ClusterIP == core.ClusterIPNone {
		s.Spec.ClusterIPs = []string{core.ClusterIPNone} // the server does this outside its defaults
	}
	if s, ok := object.(*core.Service); ok && s.Spec.Type == core.ServiceTypeLoadBalancer {
		s.Spec.HealthCheckNodePort = 30000 // the server allocates it
	}
	return object, err
}

// validate applies the validation of the API server to a new object.
func validate(t *testing.T, doc string) field.ErrorList {
	if strings.HasPrefix(parse(doc)["apiVersion"].(string), "monitoring.coreos.com/") {
		return nil // the API server does not know its rules
	}
	object, err := decode(doc)
	switch o := object.(type) {
	case nil:
		return field.ErrorList{field.InternalError(nil, err)}
	case *apps.StatefulSet:
		options := pod.GetValidationOptionsFromPodTemplate(&o.Spec.Template, nil)
		return append(strictly(err), appsvalidation.ValidateStatefulSet(o, appsvalidation.StatefulSetValidationOptions{}, options)...)
	case *core.Service:
		return append(strictly(err), corevalidation.ValidateServiceCreate(o)...)
	case *core.ServiceAccount:
		return append(strictly(err), corevalidation.ValidateServiceAccount(o)...)
	case *rbac.Role:
		return append(strictly(err), rbacvalidation.ValidateRole(o)...)
	case *rbac.RoleBinding:
		return append(strictly(err), rbacvalidation.ValidateRoleBinding(o)...)
	case *core.ConfigMap:
		checkSettings(t, o.Data)
		return append(strictly(err), corevalidation.ValidateConfigMap(o)...)
	case *policy.PodDisruptionBudget:
		return append(strictly(err), policyvalidation.ValidatePodDisruptionBudget(o, policyvalidation.PodDisruptionBudgetValidationOptions{})...)
	case *networking.NetworkPolicy:
		return append(strictly(err), networkingvalidation.ValidateNetworkPolicy(o, networkingvalidation.NetworkPolicyValidationOptions{})...)
	}
	t.Fatalf("no rules for %T", object)
	return nil
}

// strictly returns the error with which a decoder returns an object that has unknown fields.
func strictly(err error) field.ErrorList {
	if err == nil {
		return nil
	}
	return field.ErrorList{field.InternalError(nil, err)}
}

// checkSettings has today's programs read their files. Pods get insecure or the gossip key as a variable.
func checkSettings(t *testing.T, files map[string]string) {
	for program, flags := range map[string]string{
		"kvnode": "--name shop-node-0 --advertise n:7400 --admin_advertise n:7401 --gossip_advertise n:7402", "kvorch": "--name shop-orch-0",
	} {
		file := filepath.Join(t.TempDir(), "settings.yaml")
		must(0, os.WriteFile(file, []byte(files[program+".yaml"]), 0o600))
		cmd := exec.Command("../../../../bin/deploy/"+program, strings.Fields("config print --insecure --config "+file+" "+flags)...)
		cmd.Env = []string{strings.ToUpper(program) + "_GOSSIP_KEY=" + strings.Repeat("A", 32)}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s, which make test-deploy builds: %v: %s", program, err, out)
		}
	}
}

func TestValidationFindsMistakes(t *testing.T) {
	manifests, _, _ := render(parse(read("testdata/trial.yaml")), "")
	for right, wrong := range map[string]string{"enableServiceLinks:": "enableServiceLink:", "containerPort: 7404": "containerPort: 74040", "maxUnavailable: 1": "maxUnavailable: -1"} {
		found := 0
		for _, doc := range strings.Split(strings.Replace(manifests, right, wrong, 1), "---\n")[1:] {
			found += len(validate(t, doc))
		}
		if found == 0 {
			t.Errorf("%s is accepted", wrong)
		}
	}
}

func TestRefusals(t *testing.T) {
	for given, want := range map[string]string{
		`tls: {enabled: true}`: "tls.enabled=false", `tls: {enabled: "false"}`: "want boolean", `node: {replicas: 5}`: "'node' not allowed",
		`nodes: {replica: 5}`: "'replica' not allowed", `nodes: {memory: 2GB}`: "/nodes/memory", `nodes: {cpu: 500m}`: "/nodes/cpu",
		`orchestrators: {replicas: 2}`: "/orchestrators/replicas", `nodes: {replicas: 4, zones: 3}`: "multiple of", `nodes: {replicas: 6, zones: 3}`: "1.35",
		`nodes: {zones: [a, b]}`: "multiple of", `nodes: {zones: [a, a, b]}`: "/nodes/zones", `nodes: {settings: {stop_wait: 1h}}`: "stopWaitSeconds",
		`nodes: {podLabels: {kvasir.io/set: other}}`: "/nodes/podLabels", `orchestrators: {podAnnotations: {inject: false}}`: "want string",
		`autonomy: {keepClaims: 2d}`: "/autonomy/keepClaims", `externalService: {type: NodePort}`: "networkPolicy.from",
		`insecure: false`: "--set insecure=true", `insecure: "false"`: "want boolean",
		`nodes: {growTo: 50Gi}`: "autonomy.enabled", `autonomy: {enabled: true, scaling: {max: 5}}`: "'max' not allowed",
		`autonomy: {enabled: true, scaling: {min_capacity: 2, max_capacity: 5}}`:     "nodes.replicas",
		`{nodes: {zones: 3}, autonomy: {enabled: true, scaling: {max_capacity: 6}}}`: "1.35",
	} {
		if _, _, err := render(overlay(parse(read("testdata/trial.yaml")), parse(given)), "v1.34.0"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", given, err, want)
		}
	}
}

// More nodes, and other settings for a new cluster, restart no Pod.
func TestScalingChangesNoPod(t *testing.T) {
	checksums := func(given string) string {
		manifests, _, err := render(overlay(parse(read("testdata/trial.yaml")), parse(given)), "")
		return strings.Join(regexp.MustCompile(`kvasir.io/settings: .*`).FindAllString(must(manifests, err), -1), " ")
	}
	if before := checksums("{}"); before != checksums("{nodes: {replicas: 5}, bootstrap: {vnodes: 64}}") || before == checksums(`nodes: {settings: {console: "off"}}`) {
		t.Errorf("the checksums are %s", before)
	}
}

func TestEachValueHasASentence(t *testing.T) {
	lines := strings.Split(read(chart+"/values.yaml"), "\n")
	for i, line := range lines {
		if regexp.MustCompile(`^ *\w+: `).MatchString(line) && (i == 0 || !regexp.MustCompile(`^ *# .*[.]$`).MatchString(lines[i-1])) {
			t.Errorf("values.yaml does not explain %s", line)
		}
	}
}
