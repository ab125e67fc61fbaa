package settings

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/orchestrator"
	"github.com/kvasirdb/kvasir/internal/topology"
)

// Keys of a structure with yaml tags, as kvnode and kvorch know them.
func yamlKeys(v reflect.Type) (out []string) {
	for _, f := range reflect.VisibleFields(v) {
		name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		switch {
		case name == "" || name == "-":
		case f.Type.Kind() == reflect.Struct:
			out = append(out, name+".")
		default:
			out = append(out, name)
		}
	}
	return append(out, "log.", "audit.")
}

// kvctl knows the settings of processes, none of which is one of the cluster.
func TestProcessSettingsAreKnown(t *testing.T) {
	for _, tc := range []struct {
		config reflect.Type
		known  []string
	}{{reflect.TypeFor[node.Config](), nodeSettings}, {reflect.TypeFor[orchestrator.Config](), orchestratorSettings}} {
		want, known := append(yamlKeys(tc.config), "console", "console_data", "console_grafana"), slices.Clone(tc.known)
		slices.Sort(want)
		slices.Sort(known)
		if !slices.Equal(want, known) {
			t.Errorf("%s has %v, kvctl knows %v", tc.config, want, known)
		}
	}
	for _, k := range topology.SettingKeys() {
		if of := processSettingOf(k.Name); of != "" {
			t.Errorf("%s is a setting of %s, too", k.Name, of)
		}
	}
	for key, want := range map[string]string{"tls": "kvnode or kvorch", "tls.cert": "kvnode or kvorch", "peers": "kvorch", "zone": "kvnode", "tlsx": ""} {
		if of := processSettingOf(key); of != want {
			t.Errorf("%s belongs to %q, want %q", key, of, want)
		}
	}
}
