package settings_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const rules = `auto_scaling_group:
  min_capacity: 3
  max_capacity: 5
  target_cpu_utilization: 70%
  scale_up_cooldown: 300s
  scale_down_cooldown: 300s
`

// rulesFile writes a file of settings.
func rulesFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// versions returns all versions of the cluster's settings.
func versions(f *clitest.Cluster) []clusterstate.SettingsVersion {
	resp, err := f.Control("node1").ListSettings(context.Background(), &adminv1.ListSettingsRequest{})
	if err != nil {
		panic(err)
	}
	return topology.Convert(resp.GetVersions(), clusterstate.SettingsVersionFromProto)
}

func TestConfigSet(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testConfigSet)
}

func testConfigSet(t *testing.T, f *clitest.Cluster) {
	f.Golden("config-diff-file", f.Run("config", "diff", "-f", rulesFile(t, rules)).Want(t, 0).Stdout)
	f.Golden("config-set-dry-run", f.Run("config", "set", "-f", rulesFile(t, rules), "--dry-run").Want(t, 0).Stdout)
	if n := len(versions(f)); n != 1 {
		t.Fatalf("a dry run made version %d", n)
	}
	f.Golden("config-set-file", f.Run("config", "set", "-f", rulesFile(t, "health_checks: {interval: 10s}\n"+rules+"join: manual\n")).Want(t, 0).Stdout)
	if g := versions(f)[1].Settings.AutoScalingGroup; g.MaxCapacity != 5 || g.TargetCPU != 0.7 {
		t.Fatalf("the group is %+v", g)
	}
	f.Golden("config-set-json", f.Run("config", "set", "replace_after", "5m", "max_value_bytes", "2MiB", "-o", "json").Want(t, 0).Stdout)
	f.Run("config", "set", "replace_after", "5m").Want(t, 0, "nothing changes: the settings are the same as those of version 3")
	f.Run("config", "set", "replace_after=5m", "max_value_bytes", "2MiB", "max_hints=1000000").Want(t, 0, "nothing changes")
	f.Run("config", "set", "join", "auto", "--if-version", "2").Want(t, 5)
	f.Golden("config-show-group", f.Run("config", "show").Want(t, 0).Stdout)
	f.Golden("config-diff", f.Run("config", "diff").Want(t, 0).Stdout)
	f.Golden("config-diff-json", f.Run("config", "diff", "1", "-o", "json").Want(t, 0).Stdout)
	f.Run("config", "diff", "2", "2").Want(t, 0, "version 2 and version 2 are the same")
	f.Run("config", "diff", "9").Want(t, 3)
	f.Golden("config-rollback", f.Run("config", "rollback", "1").Want(t, 0).Stdout)
	if got := versions(f)[3].Settings; got.Version != 4 || got.AutoScalingGroup.On() {
		t.Errorf("after going back the settings are %+v", got)
	}
	f.Run("config", "rollback", "9").Want(t, 3)
	f.Golden("config-history", f.Run("config", "history").Want(t, 0).Stdout)
	var history []struct {
		Settings struct {
			AutoScalingGroup struct {
				MaxCapacity int `json:"max_capacity"`
			} `json:"auto_scaling_group"`
		} `json:"settings"`
	}
	if err := json.Unmarshal([]byte(f.Run("config", "history", "-o", "json").Want(t, 0).Stdout), &history); err != nil || len(history) != 4 || history[1].Settings.AutoScalingGroup.MaxCapacity != 5 {
		t.Errorf("%v: %+v", err, history)
	}
	in := f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader("auto_scaling_group:\n  max_capacity: 4\n") }, "config", "set", "-f", "-")
	in.Want(t, 0, "auto_scaling_group.max_capacity")
	f.Run("config", "set", "auto_scaling_group", "none").Want(t, 0, "none")
	f.Crash("orch1", sim.Kill)
	f.Run("config", "set", "join", "auto").Want(t, 4)
	f.Run("config", "status").Want(t, 0, "follows")
}

// What is refused changes nothing, and says what to write.
func TestConfigIsRefused(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testConfigIsRefused)
}

func testConfigIsRefused(t *testing.T, f *clitest.Cluster) {
	file := func(from, to string) []string {
		return []string{"-f", rulesFile(t, strings.Replace(rules, from, to, 1))}
	}
	for _, tc := range []struct {
		args []string
		want string
	}{
		{file("min_capacity: 3", "min_capacity: 6"), "write a max_capacity of 6 or more"},
		{file("min_capacity: 3", "min_capacity: 2"), "write a min_capacity of 3 or more"},
		{file("max_capacity: 5", "max_capacity: 12"), "found a cluster with 16 vnodes"},
		{file("70%", "0%"), "or off"},
		{file("70%", "120%"), "write at most 95%"},
		{file("scale_up_cooldown: 300s", "scale_up_cooldown: 0s"), "write 1s or more"},
		{file("scale_down_cooldown: 300s", "scale_down_cooldown: 0"), "write 1s or more"},
		{file("max_capacity", "max_capacty"), "did you mean auto_scaling_group.max_capacity"},
		{file("  max_capacity: 5", "  min_capacity: 5"), "line 3: auto_scaling_group.min_capacity is given twice"},
		{file(": 5", ":"), "line 3: auto_scaling_group.max_capacity has no value"},
		{file("min_capacity: 3", "min_capacity: [3]"), "line 2: want names with values"},
		{file("auto", "\tauto"), "rules.yaml"},
		{[]string{"-f", rulesFile(t, "")}, "the file contains no settings"},
		{[]string{"-f", rulesFile(t, "a: &x {b: *x}")}, "want names with values"},
		{[]string{"-f", "nowhere.yaml"}, "nowhere.yaml"},
		{[]string{"-f", rulesFile(t, "listen: 0.0.0.0:7400\n")}, "listen is a setting of each process"},
		{[]string{"listen", "0.0.0.0:7400"}, "listen is a setting of each process, not of the cluster: change it in the configuration of kvnode or kvorch, and restart that"},
		{[]string{"cache_bytes", "1"}, "configuration of kvnode, and"},
		{[]string{"bootstrap.vnodes", "64"}, "configuration of kvorch, and"},
		{[]string{"replace_after", "soon"}, "write a duration"},
		{[]string{"replace_after"}, "VALUE is missing"},
		{nil, "KEY and VALUE are missing"},
		{[]string{"join", "auto", "join", "manual"}, "join is given twice"},
		{[]string{"join", "auto", "-f", "x"}, "cannot be combined with --file"},
	} {
		r := f.Run(append([]string{"config", "set"}, tc.args...)...)
		if r.Code != 2 || !strings.Contains(r.Stderr, tc.want) || r.Stdout != "" {
			t.Errorf("%v: exit %d, %q; want 2, %q", tc.args, r.Code, r.Stderr, tc.want)
		}
	}
	f.Run("config", "rollback", "first").Want(t, 2)
	f.Run("config", "diff", "0").Want(t, 2)
	if n := len(versions(f)); n != 1 {
		t.Errorf("there are %d versions", n)
	}
}

// Two of five nodes do not use the new settings: node5 is down, and node2 says that it has an older topology.
func TestConfigStatus(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 5}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("config", "set", "join", "manual").Want(t, 0)
		before := versions(f)[1]
		time.Sleep(5 * time.Second) // the orchestrator has asked all nodes again
		f.Crash("node5", sim.Kill)
		time.Sleep(10 * time.Second)
		own := uint64(0)
		f.AlterStatus(func(s *adminv1.NodeStatus) {
			s.ProcessSettingsHash = 0xabc
			switch s.GetName() {
			case "node2":
				s.Epoch, s.SettingsHash = before.Epoch, before.Settings.Hash()
			case "node3":
				s.ProcessSettingsHash = 0xdef
			case "node4":
				s.SettingsHash = cmp.Or(own, s.GetSettingsHash())
			}
		})
		f.RunWith(func(a *cli.App) { a.Settle = time.Nanosecond }, "config", "set", "replace_after", "5m").
			Want(t, 4, "version 3", fmt.Sprintf("in use at node1, node3, node4\nnot yet at node2: it has applied epoch %d\n", before.Epoch))
		own = 0x123
		f.Golden("config-status", f.Run("config", "status").Want(t, 0).Stdout)
		f.Golden("config-status-json", f.Run("config", "status", "-o", "json").Want(t, 0).Stdout)
	})
}

// testDocumentOfAllSettings: the document has every setting, so that programs need not read the table.
func testDocumentOfAllSettings(t *testing.T, f *clitest.Cluster) {
	doc := clitest.Decode(t, f.Run("config", "show", "-o", "json").Want(t, 0).Stdout)
	for _, k := range topology.SettingKeys() {
		group, name, grouped := strings.Cut(k.Name, ".")
		in := doc
		switch {
		case group == topology.SettingGroup:
			name, grouped = group, false // null if there is none
		case !grouped:
			name = group
		default:
			in, _ = doc[group].(map[string]any)
		}
		_, plain := in[name]
		if _, millis := in[name+"_ms"]; !plain && !millis {
			t.Errorf("%s is missing in %v", k.Name, doc)
		}
	}
}

func TestConfigShow(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testConfigShow)
}

func testConfigShow(t *testing.T, f *clitest.Cluster) {
	f.Golden("config-show", f.Run("config", "show").Want(t, 0).Stdout)
	f.Golden("config-show-json", f.Run("config", "show", "-o", "json").Want(t, 0).Stdout)
	testDocumentOfAllSettings(t, f)
}
