package process

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
)

type inner struct {
	Cert string `yaml:"cert"`
}

type embedded struct {
	Name    string        `yaml:"name" help:"a name"`
	Count   int           `yaml:"count"`
	Ratio   float64       `yaml:"ratio"`
	Wait    time.Duration `yaml:"wait"`
	List    []string      `yaml:"list"`
	TLS     inner         `yaml:"tls"`
	Peers   []inner       `yaml:"peers"`
	Bytes   int64         `yaml:"cache_bytes"`
	Part    string        `yaml:"part" number:"true"`
	Private func()        `yaml:"-"`
}

type testConfig struct {
	embedded `yaml:",inline"`
	Log      Log    `yaml:"log"`
	Listen   string `yaml:"listen"`
	Admin    string `yaml:"admin_listen"`
}

// program is a small server; got receives the configuration it ran with.
func program(got *testConfig) Program[testConfig] {
	return Program[testConfig]{
		Name: "prog", Short: "A test", EnvPrefix: "PROG_",
		Defaults: func() testConfig {
			return testConfig{embedded{Count: 1, Wait: time.Second, List: []string{"a"}}, DefaultLog, "127.0.0.1:2", "127.0.0.1:1"}
		},
		Validate: func(c *testConfig) error {
			if c.Count < 0 {
				return errors.New("count: -1: want 0 or more")
			}
			return nil
		},
		Files: func(c *testConfig) error {
			if c.TLS.Cert == "" {
				return nil
			}
			_, err := os.Stat(c.TLS.Cert)
			return err
		},
		Log:         func(c *testConfig) Log { return c.Log },
		AdminListen: func(c *testConfig) string { return c.Admin },
		Shutdown:    func(*testConfig) (shutdown.Config, time.Duration) { return shutdown.Config{}, 0 },
		Run: func(_ context.Context, c testConfig, _ Host) error {
			*got = c
			return nil
		},
		prepare: func() {},
	}
}

func run(t *testing.T, file string, env []string, args ...string) (cfg testConfig, code int, stdout, stderr string) {
	t.Helper()
	if file != "" {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		args = append(args, "--config", path)
	}
	var out, errs bytes.Buffer
	code = program(&cfg).run(context.Background(), args, &out, &errs, func() []string { return env })
	return cfg, code, out.String(), errs.String()
}

func TestPrecedence(t *testing.T) {
	file := "name: file\ncount: 2\nwait: 3s\nlist: [x, y]\ntls: {cert: c.pem}\npeers: [{cert: p}]\nlog: {level: debug}\n"
	cfg, code, _, stderr := run(t, file, []string{"PROG_COUNT=4", "PROG_LOG__FORMAT=json", "PROG_LIST=q,r", "PATH=/bin"}, "--count", "5", "--ratio", "0.5")
	if code != 0 {
		t.Fatal(stderr)
	}
	want := testConfig{
		embedded{Name: "file", Count: 5, Ratio: 0.5, Wait: 3 * time.Second, List: []string{"q", "r"}, TLS: inner{"c.pem"}, Peers: []inner{{"p"}}},
		Log{"debug", "json"}, "127.0.0.1:2", "127.0.0.1:1",
	}
	if diff := cmp.Diff(want, cfg, cmp.AllowUnexported(testConfig{}), cmp.FilterPath(func(p cmp.Path) bool { return p.String() == "embedded.Private" }, cmp.Ignore())); diff != "" {
		t.Errorf("configuration (-want +got):\n%s", diff)
	}
}

func TestEmptyVariables(t *testing.T) {
	cfg, code, _, stderr := run(t, "count: 2\nname: file\n", []string{"PROG_COUNT=", "PROG_WAIT=", "PROG_LOG__LEVEL=", "PROG_CACHE_BYTES=", "PROG_NAME="})
	if code != 0 || cfg.Count != 2 || cfg.Wait != time.Second || cfg.Log != DefaultLog || cfg.Name != "" {
		t.Errorf("exit code %d, %+v: %s", code, cfg, stderr)
	}
	audit := struct {
		Audit access.AuditSettings `yaml:"audit"`
	}{access.DefaultAudit}
	if _, err := load(&audit, "", "PROG_", func() []string { return []string{"PROG_AUDIT__FILE="} }, &pflag.FlagSet{}); err != nil || audit.Audit.File != "" {
		t.Errorf("an empty variable no longer turns the audit log off: %+v, %v", audit, err)
	}
}

// What is wrong is refused with the name of the culprit.
func TestBadConfiguration(t *testing.T) {
	for _, tc := range []struct {
		name, file string
		env, args  []string
		want       string
	}{
		{"unknown key in the file", "nmae: x\n", nil, nil, `unknown key "nmae": did you mean name?`},
		{"unknown nested key", "tls: {certt: x}\n", nil, nil, `unknown key "tls.certt"`},
		{"unknown key in a list", "peers: [{crt: x}]\n", nil, nil, "crt"},
		{"a group without settings", "log:\n#  level: debug\n", nil, nil, "log has no settings below it"},
		{"a tab", "log:\n\tlevel: debug\n", nil, nil, "line 2 is indented with a tab"},
		{"a no-break space after a colon", "count: 1\nname:\u00a0x\n", nil, nil, "line 2 has a no-break space (U+00A0)"},
		{"no-break spaces before a key", "# a\u00a0b\nlog:\n\u00a0\u00a0level: debug\n", nil, nil, "line 3 has a no-break space (U+00A0)"},
		{"a code fence", "```yaml\nname: x\n```\n", nil, nil, "line 1 begins with ```"},
		{"a wide colon", "name\uff1ax\n", nil, nil, "line 1 has a full-width colon (U+FF1A)"},
		{"unknown flag", "", nil, []string{"--nmae", "x"}, "nmae"},
		{"bad type in the file", "count: many\n", nil, nil, "count"},
		{"bad variable", "", []string{"PROG_WAIT=soon"}, nil, "wait"},
		{"bad flag", "", nil, []string{"--wait", "soon"}, "wait"},
		{"a duration without a unit", "wait: 10\n", nil, nil, "10 has no unit: want for example 10s"},
		{"the same in the environment", "", []string{"PROG_WAIT=10"}, nil, "wait"},
		{"a truth for a text", "name: true\n", nil, nil, "'name' the value is not a string"},
		{"a number for a text", "name: 010\n", nil, nil, "name"},
		{"a truth for a number", "count: true\n", nil, nil, "true is not a number"},
		{"a part of one", "count: 1.5\n", nil, nil, "1.5 is not a whole number"},
		{"a blank in a list", "list: [a, ' b']\n", nil, nil, `'list[1]' the value begins or ends with white space`},
		{"a blank in a table", "peers: [{cert: 'x '}]\n", nil, nil, `'peers[0].cert' the value begins or ends with white space`},
		{"a blank in a flag", "", nil, []string{"--name", " :80"}, "name"},
		{"one address twice", "", nil, []string{"--admin_listen", "127.0.0.1:2"}, "admin_listen: 127.0.0.1:2 is already used by listen"},
		{"one address of all", "listen: 0.0.0.0:1\n", nil, nil, "admin_listen: 127.0.0.1:1 is already used by listen"},
		{"impossible value", "count: -1\n", nil, nil, "count: -1"},
		{"bad log level", "log: {level: loud}\n", nil, nil, "log.level"},
		{"bad log format", "", nil, []string{"--log.format", "xml"}, "log.format"},
		{"no YAML", "{", nil, nil, "config.yaml"},
		{"a stray word", "", nil, []string{"start"}, "start"},
	} {
		for _, sub := range []string{"", "validate"} {
			args := tc.args
			if sub != "" && tc.name != "a stray word" {
				args = append([]string{"config", "validate"}, args...)
			}
			if _, code, _, stderr := run(t, tc.file, tc.env, args...); code == 0 || !strings.Contains(stderr, tc.want) {
				t.Errorf("%s: code %d, %q; want a message with %q", tc.name, code, stderr, tc.want)
			}
		}
	}
	if _, code, _, stderr := run(t, "", nil, "--config", "nowhere.yaml"); code != 2 || !strings.Contains(stderr, "nowhere.yaml") {
		t.Errorf("a missing file: code %d, %q", code, stderr)
	}
}

// Only a start needs the files that the settings name, and validate tells whether it
// would find them.
func TestValidateReadsFiles(t *testing.T) {
	const file = "tls: {cert: nowhere.pem}\n"
	if _, code, _, stderr := run(t, file, nil, "config", "validate"); code != 2 || !strings.Contains(stderr, "nowhere.pem") {
		t.Errorf("validate: code %d, %q", code, stderr)
	}
	if _, code, _, stderr := run(t, file, nil, "config", "print"); code != 0 {
		t.Errorf("print: code %d, %q", code, stderr)
	}
}

// Settings after a line --- have never been read. That is no reason not to start, but it is said.
func TestSecondDocument(t *testing.T) {
	if _, code, _, stderr := run(t, "name: x\n---\ncount: 7\n", nil, "config", "validate"); code != 0 || !strings.Contains(stderr, "line 3: settings after a line --- are not read") {
		t.Errorf("code %d, %q", code, stderr)
	}
	if _, code, _, stderr := run(t, "---\nname: x\n---\n", nil, "config", "validate"); code != 0 || strings.Contains(stderr, "not read") {
		t.Errorf("code %d, %q", code, stderr)
	}
}

// What is unusual and means what it says is taken.
func TestOddConfiguration(t *testing.T) {
	cfg, code, _, stderr := run(t, "wait: 0\ncount: 1e3\nratio: 2\nname: \"true\"\nlisten: 127.0.0.2:1\n", []string{"PROG_LIST="})
	if code != 0 || cfg.Wait != 0 || cfg.Count != 1000 || cfg.Ratio != 2 || cfg.Name != "true" || len(cfg.List) != 0 {
		t.Errorf("code %d, %q: %+v", code, stderr, cfg)
	}
}

// Sizes, durations and percentages are taken in every spelling that is clear, wherever they stand.
func TestSpellings(t *testing.T) {
	for _, tc := range []struct {
		name, file string
		env, args  []string
	}{
		{"file", "cache_bytes: 64m\nwait: 2 h\npart: 0.7\nlist: a:1, b:2\n", nil, nil},
		{"environment", "", []string{"PROG_CACHE_BYTES=64 MiB", "PROG_WAIT=2 h", "PROG_PART=0.7", "PROG_LIST=a:1, b:2"}, nil},
		{"flags", "", nil, []string{"--cache_bytes", "64MB", "--wait", "2 h", "--part=0.7", "--list", "a:1, b:2"}},
		{"as before", "cache_bytes: 67108864\nwait: 120m\npart: '0.7'\nlist: ['a:1', 'b:2']\n", nil, []string{"--cache_bytes", "0x4000000"}},
	} {
		cfg, code, _, stderr := run(t, tc.file, tc.env, tc.args...)
		if code != 0 || cfg.Bytes != 64<<20 || cfg.Wait != 2*time.Hour || cfg.Part != "0.7" || !slices.Equal(cfg.List, []string{"a:1", "b:2"}) {
			t.Errorf("%s: code %d, %s: %+v", tc.name, code, stderr, cfg)
		}
	}
	if _, code, _, stderr := run(t, "cache_bytes: 64 parsecs\n", nil); code != 2 || !strings.Contains(stderr, `cache_bytes is "64 parsecs": write a number of bytes`) {
		t.Errorf("code %d, %s", code, stderr)
	}
}

// Others than people put variables into the environment, too, so that an unknown one is no
// reason not to start. Kubernetes has some for every Service, also for one that is called as
// the program is, or begins so.
func TestUnknownVariables(t *testing.T) {
	const ignored = "unknown environment variables are ignored: "
	for _, tc := range []struct {
		name      string
		variables []string
		want      []string
	}{
		{"a Service called as the program is", []string{"SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_GRPC", "PORT", "PORT_7400_TCP", "PORT_7400_TCP_ADDR"}, nil},
		{"a Service that begins so", []string{"DATA_SERVICE_HOST", "DATA_SERVICE_PORT"}, []string{ignored + "PROG_DATA_SERVICE_HOST, PROG_DATA_SERVICE_PORT"}},
		{"many", []string{"X_7", "X_6", "X_5", "X_4", "X_3", "X_2", "X_1"}, []string{ignored + "PROG_X_1, PROG_X_2, PROG_X_3, PROG_X_4, PROG_X_5 and 2 more"}},
		{"a misspelt one", []string{"NMAE", "ELSE"}, []string{"PROG_NMAE is ignored: did you mean PROG_NAME?", ignored + "PROG_ELSE"}},
		{"a table in a wrong way", []string{"TLS_CERT"}, []string{"did you mean PROG_TLS__CERT?"}},
		{"a table itself", []string{"TLS"}, []string{ignored + "PROG_TLS"}},
	} {
		env := []string{"PROG_LOG__FORMAT=json", "PROG_TLS__CERT=c"}
		for _, v := range tc.variables {
			env = append(env, "PROG_"+v+"=x")
		}
		for _, args := range [][]string{nil, {"config", "print"}} {
			cfg, code, stdout, stderr := run(t, "", env, args...)
			if args == nil && cfg.TLS.Cert != "c" || args != nil && !strings.Contains(stdout, "cert: c") {
				t.Errorf("%s, %v: a setting is lost: %s %+v", tc.name, args, stdout, cfg)
			}
			if got := strings.Count(stderr, "unknown environment variable"); code != 0 || got != len(tc.want) {
				t.Errorf("%s, %v: code %d, %d warnings, want %d:\n%s", tc.name, args, code, got, len(tc.want), stderr)
			}
			for _, want := range tc.want {
				if !strings.Contains(stderr, want) {
					t.Errorf("%s, %v: no %q in:\n%s", tc.name, args, want, stderr)
				}
			}
		}
	}
}

// What print prints is a configuration that gives the same.
func TestPrintedConfigurationIsOne(t *testing.T) {
	_, code, out, stderr := run(t, "name: n\nwait: 90s\n", nil, "config", "print")
	if code != 0 {
		t.Fatal(stderr)
	}
	_, code, again, stderr := run(t, out, nil, "config", "print")
	if code != 0 || again != out {
		t.Errorf("code %d %s\nfirst:\n%s\nagain:\n%s", code, stderr, out, again)
	}
	if !strings.Contains(out, "wait: 1m30s") {
		t.Errorf("no readable duration in:\n%s", out)
	}
	if _, code, _, stderr := run(t, "", nil, "config", "validate"); code != 0 || !strings.Contains(stderr, "valid") || !strings.Contains(stderr, "limits of this process: ") {
		t.Errorf("code %d, %q", code, stderr)
	}
}

func TestHealthCommand(t *testing.T) {
	ready := true
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !ready || r.URL.Path != "/readyz" {
			http.Error(w, "waits for the ring", http.StatusServiceUnavailable)
		}
	})}
	go srv.Serve(l)
	defer srv.Close()
	_, port, _ := net.SplitHostPort(l.Addr().String())
	args := []string{"health", "--admin_listen", "0.0.0.0:" + port}
	if _, code, _, stderr := run(t, "", nil, args...); code != 0 {
		t.Errorf("code %d, %q", code, stderr)
	}
	// The image runs this check also where the server has its settings from elsewhere.
	if _, code, _, stderr := run(t, "", []string{"PROG_COUNT=-1"}, args...); code != 0 {
		t.Errorf("with settings that no server could start with: code %d, %q", code, stderr)
	}
	ready = false
	if _, code, _, stderr := run(t, "", nil, args...); code != 1 || !strings.Contains(stderr, "waits for the ring") {
		t.Errorf("code %d, %q", code, stderr)
	}
}

func TestVersionAndHelp(t *testing.T) {
	if _, code, out, _ := run(t, "", nil, "version"); code != 0 || out == "" {
		t.Errorf("version: code %d, %q", code, out)
	}
	_, code, out, _ := run(t, "", nil, "--help")
	if code != 0 || !strings.Contains(out, "--tls.cert") || !strings.Contains(out, "a name") || strings.Contains(out, "--peers") {
		t.Errorf("help: code %d\n%s", code, out)
	}
	text, _, _ := strings.Cut(out, "Usage:")
	for line := range strings.Lines(text) {
		if len(line) > 88 {
			t.Errorf("help has a line of %d columns: %s", len(line), line)
		}
	}
}

// clusterConfig has the first settings of a cluster, as the configuration of kvorch.
type clusterConfig struct {
	New struct {
		Nodes    int               `yaml:"nodes"`
		Settings topology.Settings `yaml:",inline"`
	} `yaml:"new"`
}

func newClusterConfig() (c clusterConfig) {
	c.New.Nodes, c.New.Settings = 3, topology.DefaultSettings()
	c.New.Settings.AutoScalingGroup = topology.AutoScalingGroup{TargetCPU: 0.7}
	return c
}

// The settings of a new cluster are settings like others, and mean the same in each spelling.
func TestClusterSettings(t *testing.T) {
	defaults := newClusterConfig()
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	addFlags(flags, &defaults)
	for _, k := range topology.SettingKeys() {
		if f := flags.Lookup("new." + k.Name); f == nil || f.Usage != k.Help {
			t.Errorf("the flag of %s is %+v", k.Name, f)
		}
	}
	type values = map[string]string
	for _, tc := range []struct {
		file string
		env  []string
		args []string
		want values
	}{
		{"new: {nodes: 5}", nil, nil, nil},
		{"new: {max_value_bytes: 2097152, max_hint_age: 2h, backup: {keep: 3, except: 2024}, access: on, rebalance: {threshold: 0.3}}", nil, nil, values{"max_value_bytes": "2MiB", "max_hint_age": "2h", "backup.keep": "3", "backup.except": "2024", "access": "on", "rebalance.threshold": "30%"}},
		{"new: {max_value_bytes: 2MiB, max_hint_age: 1d, max_hints: 1e3, backup: {keep: '3'}, replace_after: 0}", nil, nil, values{"max_value_bytes": "2MiB", "max_hint_age": "24h", "max_hints": "1000", "backup.keep": "3", "replace_after": "0s"}},
		{"new: {backup: {keep: }}", nil, nil, values{"backup.keep": "0"}},
		{"new: {auto_scaling_group: {min_capacity: 3, max_capacity: 9, target_operations: 20000, scale_up_cooldown: 1m, scale_down_cooldown: 2m}}", nil, nil, values{
			"auto_scaling_group.min_capacity": "3", "auto_scaling_group.max_capacity": "9", "auto_scaling_group.target_operations": "20000",
			"auto_scaling_group.scale_up_cooldown": "1m", "auto_scaling_group.scale_down_cooldown": "2m",
		}},
		{"new: {auto_scaling_group: {min_capacity: 0, max_capacity: 0, target_cpu_utilization: 0}}", nil, nil, nil},
		{"", []string{"P_NEW__BACKUP__KEEP=3", "P_NEW__MAX_BATCH_BYTES=16 MiB", "P_NEW__AUTO_SCALING_GROUP__MIN_CAPACITY="}, nil, values{"backup.keep": "3", "max_batch_bytes": "16MiB"}},
		{"new: {join: manual}", []string{"P_NEW__JOIN=default"}, []string{"--new.join=auto", "--new.max_hint_bytes=0x400", "--new.health_checks.interval", "90s"}, values{"join": "auto", "max_hint_bytes": "1KiB", "health_checks.interval": "1m30s"}},
	} {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(tc.file), 0o600); err != nil {
			t.Fatal(err)
		}
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		addFlags(flags, &defaults)
		if err := flags.Parse(tc.args); err != nil {
			t.Fatal(err)
		}
		got := newClusterConfig()
		if _, err := load(&got, path, "P_", func() []string { return tc.env }, flags); err != nil {
			t.Errorf("%s %v %v: %v", tc.file, tc.env, tc.args, err)
			continue
		}
		want := newClusterConfig().New.Settings.Values()
		maps.Copy(want, tc.want)
		if diff := cmp.Diff(want, got.New.Settings.Values()); diff != "" {
			t.Errorf("%s %v %v: settings (-want +got):\n%s", tc.file, tc.env, tc.args, diff)
		}
	}
	for file, want := range map[string]string{
		"new: {join: never}":                "new.join is \"never\": write default or manual or auto",
		"new: {max_hint_age: 10}":           "10 has no unit: want for example 10s",
		"new: {backup: {keep: 1.5}}":        "1.5 is not a whole number",
		"new: {backup: {keeep: 1}}":         "unknown key \"new.backup.keeep\": did you mean new.backup.keep?",
		"new: {backup: {target: ' /data'}}": "begins or ends with white space",
	} {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
			t.Fatal(err)
		}
		c := newClusterConfig()
		if _, err := load(&c, path, "P_", func() []string { return nil }, pflag.NewFlagSet("", pflag.ContinueOnError)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", file, err, want)
		}
	}
}

func TestRepeatedFlags(t *testing.T) {
	for flag, values := range map[string][2]string{
		"name": {"secret1", "secret2"}, "count": {"2", "3"}, "wait": {"1s", "2s"}, "cache_bytes": {"1MiB", "2MiB"}, "tls.cert": {"a", "b"}, "config": {"a", "b"},
	} {
		_, code, _, stderr := run(t, "", nil, "--"+flag, values[0], "--"+flag, values[1])
		if code != 2 || !strings.Contains(stderr, "--"+flag+" is given twice") || strings.Contains(stderr, "secret") {
			t.Errorf("--%s: exit code %d: %s", flag, code, stderr)
		}
	}
	cfg, code, _, stderr := run(t, "", nil, "--list", "x", "--list", "y,z", "--wait", "60s", "--wait", "60s")
	if code != 0 || !slices.Equal(cfg.List, []string{"x", "y", "z"}) || cfg.Wait != time.Minute {
		t.Errorf("exit code %d, %+v: %s", code, cfg, stderr)
	}
}
