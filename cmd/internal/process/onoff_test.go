package process

import (
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/transport/access"
)

// offersOff matches the help of a setting that can be turned off.
var offersOff = regexp.MustCompile(`\boff[:,]|or off\b|^on: `)

// Every setting of kvnode and kvorch that takes on or off also takes true or false.
func TestOnOffSettingsTakeBooleans(t *testing.T) {
	type config struct {
		Node         node.Config          `yaml:"node"`
		Orchestrator orchestrator.Config  `yaml:"orchestrator"`
		Audit        access.AuditSettings `yaml:"audit"`
		Console      console.Settings     `yaml:"pages"`
	}
	// loaded returns the value that a setting gets from a line of YAML.
	loaded := func(key, text string) (any, error) {
		names := strings.Split(key, ".")
		file := strings.Join(names, ": {") + ": " + text + strings.Repeat("}", len(names)-1)
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg := config{Orchestrator: orchestrator.Defaults()}
		_, err := load(&cfg, path, "PROG_", func() []string { return nil }, &pflag.FlagSet{})
		all := fields(reflect.ValueOf(&cfg).Elem(), "")
		return all[slices.IndexFunc(all, func(f field) bool { return f.key == key })].value.Interface(), err
	}
	var tested []string
	for _, f := range fields(reflect.ValueOf(&config{}).Elem(), "") {
		if !offersOff.MatchString(f.help) {
			continue
		}
		tested = append(tested, f.key)
		for word, booleans := range map[string][]string{"on": {"true", `"true"`, "True"}, "off": {"false", `"false"`, "FALSE"}} {
			want, wantErr := loaded(f.key, word)
			for _, boolean := range booleans {
				if got, err := loaded(f.key, boolean); got != want || (err == nil) != (wantErr == nil) {
					t.Errorf("%s: %s gives %v, %v; %s gives %v, %v", f.key, boolean, got, err, word, want, wantErr)
				}
			}
		}
	}
	for _, key := range []string{"audit.keys", "node.admin_tls", "pages.console_data", "orchestrator.bootstrap.access", "orchestrator.bootstrap.copysets"} {
		if !slices.Contains(tested, key) {
			t.Errorf("%s is not among the tested settings: %s", key, tested)
		}
	}
	if _, err := loaded("orchestrator.bootstrap.redis.database_0", "false"); err == nil {
		t.Error("false is taken for the name of a namespace")
	}
}
