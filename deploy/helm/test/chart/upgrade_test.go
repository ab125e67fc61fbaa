package chart_test

import (
	"fmt"
	"maps"
	"os/exec"
	"reflect"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation/field"
	"k8s.io/kubernetes/pkg/api/pod"
	"k8s.io/kubernetes/pkg/apis/apps"
	appsvalidation "k8s.io/kubernetes/pkg/apis/apps/validation"
	"k8s.io/kubernetes/pkg/apis/core"
	corevalidation "k8s.io/kubernetes/pkg/apis/core/validation"
)

// releasedHelm returns a directory with deploy/helm of a commit.
func releasedHelm(t *testing.T, commit string) string {
	dir := t.TempDir()
	archive := exec.Command("sh", "-ec", `git -C ../../../.. archive --output="$2/archive.tar" "$1:deploy/helm"; tar -xf "$2/archive.tar" -C "$2"`, "sh", commit, dir)
	if out, err := archive.CombinedOutput(); err != nil {
		t.Fatalf("this clone lacks commit %s; fetch the whole history with git fetch --unshallow: %v: %s", commit, err, out)
	}
	return dir
}

// objects returns the objects of a type by their names.
func objects[T interface{ GetName() string }](manifests string) map[string]T {
	all := map[string]T{}
	for _, doc := range strings.Split(manifests, "---\n")[1:] {
		object, _ := decode(doc) // TestRendered reports errors
		if o, ok := object.(T); ok {
			all[o.GetName()] = o
		}
	}
	return all
}

// validateUpdate applies the API server's validation of updates to the objects that have fields which cannot change.
func validateUpdate(t *testing.T, before, after string) (problems field.ErrorList) {
	sets, services := objects[*apps.StatefulSet](after), objects[*core.Service](after)
	if len(objects[*apps.StatefulSet](before)) != 2 || len(sets) != 2 || len(services) < 3 || len(services) != len(objects[*core.Service](before)) {
		t.Fatalf("objects are missing in\n%s", after)
	}
	for name, old := range objects[*apps.StatefulSet](before) {
		set := sets[name]
		old.ResourceVersion, set.ResourceVersion = "1", "1"
		options := pod.GetValidationOptionsFromPodTemplate(&set.Spec.Template, &old.Spec.Template)
		problems = append(problems, appsvalidation.ValidateStatefulSetUpdate(set, old, appsvalidation.StatefulSetValidationOptions{}, options)...)
	}
	for name, old := range objects[*core.Service](before) {
		old.ResourceVersion, services[name].ResourceVersion = "1", "1"
		problems = append(problems, corevalidation.ValidateServiceUpdate(services[name], old)...)
	}
	return problems
}

// What was installed from the released chart takes today's. With today's defaults that is helm upgrade, and also helm template, since
// the chart sees no cluster. With the released ones it is helm upgrade --reuse-values.
func TestUpgradeFromRelease(t *testing.T) {
	for commit := range strings.FieldsSeq(read("../released.txt")) {
		t.Run(commit, func(t *testing.T) { upgradeFrom(t, releasedHelm(t, commit)) })
	}
}

// upgradeSteps has the values that the changelog tells some installations to add, and words of the refusal without them.
var upgradeSteps = map[string]struct{ values, refusal string }{
	"trial":      {"insecure: true", "--set insecure=true"},
	"everything": {"monitoring: {tokenSecret: shop-prometheus}", "set monitoring.tokenSecret"},
}

func upgradeFrom(t *testing.T, dir string) {
	released := dir + "/kvasir"
	for _, name := range []string{"trial", "secure", "everything"} {
		given := func() values { return parse(read(dir + "/test/chart/testdata/" + name + ".yaml")) }
		before, _, err := renderChart(released, released, given(), "")
		if step, needed := upgradeSteps[name]; needed {
			// Helm changes nothing if the chart cannot be rendered, so no Pod stops.
			for _, defaultsOf := range []string{released, chart} {
				if _, _, err := renderChart(chart, defaultsOf, given(), ""); err == nil || !strings.Contains(err.Error(), step.refusal) {
					t.Errorf("%s: an upgrade without its step, with the defaults of %s: %v", name, defaultsOf, err)
				}
			}
			asReleased := given
			given = func() values { return overlay(asReleased(), parse(step.values)) }
		}
		reused, _, failure := renderChart(chart, released, given(), "")
		after, _, _ := render(given(), "")
		if err != nil || failure != nil {
			t.Fatal(name, err, failure)
		}
		// The release's default of onePerMachine is reused like a value that was given.
		expected, _, _ := render(overlay(values{"onePerMachine": false}, given()), "")
		if reused != expected {
			t.Errorf("%s: --reuse-values gives other objects than the defaults of values.yaml:\n%s", name, reused)
		}
		if problems := validateUpdate(t, before, after); len(problems) > 0 {
			t.Errorf("%s: %v", name, problems)
		}
		// The image may stay the same, and refuses settings that it does not know.
		if !maps.EqualFunc(objects[*core.ConfigMap](before), objects[*core.ConfigMap](after), func(a, b *core.ConfigMap) bool { return reflect.DeepEqual(a, b) }) {
			t.Errorf("%s: the files of the programs have changed", name)
		}
		other, _, _ := render(overlay(given(), values{"selectByInstance": given()["selectByInstance"] == false}), "")
		if problems := fmt.Sprint(validateUpdate(t, before, other)); !strings.Contains(problems, "spec.selector") {
			t.Errorf("%s: another selector is accepted: %s", name, problems)
		}
	}
}
