package settings

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node"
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
		want, known := append(yamlKeys(tc.config), "console", "console_data", "console_grafana", "stop_wait", "insecure"), slices.Clone(tc.known)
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

// A file that was copied from a page or a chat is refused with the character that is in the way.
func TestCopiedSettings(t *testing.T) {
	for text, want := range map[string]string{
		"health_checks:\n\tinterval: 2s\n":              "line 2 is indented with a tab",
		"health_checks:\n\u00a0\u00a0interval: 2s\n":    "line 2 has a no-break space (U+00A0)",
		"replace_after:\u00a07m\n":                      "line 1 has a no-break space (U+00A0)",
		"max_hints: 1\r\n\u200breplace_after: 7m\r\n":   "line 2 has an invisible character (U+200B)",
		"```yaml\nreplace_after: 7m\n```\n":             "line 1 begins with ```",
		"replace_after: 7m\n---\nmax_hints: 1\n":        "line 3: settings after a line --- are not read",
		"\u201creplace_after\u201d: 7m\nmax_hints: 1\n": "line 1 has a typographic quote (U+201C)",
	} {
		if _, err := parseSettings([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
	if values, err := parseSettings([]byte("\ufeff# a\u00a0note\nbackup.target: /mnt/a\u00a0b\t# too\n")); err != nil || values["backup.target"] != "/mnt/a\u00a0b" {
		t.Errorf("characters in values and comments: %q, %v", values, err)
	}
}
