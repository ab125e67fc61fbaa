package process

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// exposedConfig has the real settings of both programs.
type exposedConfig struct {
	Node         node.Config         `yaml:"node"`
	Orchestrator orchestrator.Config `yaml:"orch"`
	Exposure     `yaml:",inline"`
}

const loopbackFile = `node: {listen: "127.0.0.1:1", admin_listen: "localhost:2", gossip_listen: "[::1]:3"}
orch: {listen: "127.0.0.2:4", admin_listen: "127.0.0.1:5", gossip_listen: "127.0.0.1:6", raft_listen: "127.0.0.1:7"}
`

// runExposed runs a program that opens no ports, and returns its exit code and its messages.
func runExposed(t *testing.T, file, variable, args string) (code int, said string) {
	path := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	var out bytes.Buffer
	code = Program[exposedConfig]{
		Name: "prog", EnvPrefix: "PROG_",
		Defaults: func() exposedConfig {
			return exposedConfig{Node: node.Defaults(), Orchestrator: orchestrator.Defaults()}
		},
		Validate: func(c *exposedConfig) error { return c.CheckExposure(c, c.Node.TLS, "PROG_") },
		Files:    func(*exposedConfig) error { return nil },
		Log:      func(*exposedConfig) Log { return DefaultLog },
		Shutdown: func(*exposedConfig) (shutdown.Config, time.Duration) { return shutdown.Config{}, 0 },
		Run:      func(context.Context, exposedConfig, Host) error { return nil },
		prepare:  func() {},
	}.run(t.Context(), append(strings.Fields(args), "--config", path), &out, &out, func() []string { return strings.Fields(variable) })
	return code, out.String()
}

func TestEveryPortNeedsTLSOrLoopback(t *testing.T) {
	for _, key := range []string{
		"node.listen", "node.admin_listen", "node.gossip_listen", "node.redis_listen", "node.http_listen",
		"orch.listen", "orch.admin_listen", "orch.gossip_listen", "orch.raft_listen",
	} {
		for _, address := range []string{"0.0.0.0:9", ":9", "[::]:9", "192.0.2.1:9", "[2001:db8::1]:9", "kv1:9", "localhost.example.com:9"} {
			code, said := runExposed(t, loopbackFile, "", "config validate --"+key+"="+address)
			if code != 2 || !strings.Contains(said, "everything: "+key+" is "+address+". ") {
				t.Errorf("%s %s: exit code %d: %s", key, address, code, said)
			}
		}
	}
}

func TestInsecure(t *testing.T) {
	for _, tc := range []struct{ name, file, variable, flags, refusal string }{
		{name: "the defaults", refusal: "without TLS"},
		{name: "off", file: "insecure: off", refusal: `"insecure: on"`},
		{name: "an empty variable", variable: "PROG_INSECURE=", refusal: "PROG_INSECURE=on"},
		{name: "a flag overrides the file", file: "insecure: on", flags: "--insecure=false", refusal: "docs/CHANGELOG.md"},
		{name: "another word", file: loopbackFile + "insecure: no", refusal: `insecure: "no": want on or off`},
		{name: "loopback", file: loopbackFile},
		{name: "TLS", file: "node: {tls: {cert: c, key: k, ca: a}}"},
		{name: "on in the file", file: "insecure: on"},
		{name: "true in the file", file: "insecure: true"},
		{name: "the variable", variable: "PROG_INSECURE=on"},
		{name: "the flag alone", flags: "--insecure"},
	} {
		wantCode := 0
		if tc.refusal != "" {
			wantCode = 2
		}
		for _, command := range []string{"", "config validate "} {
			code, said := runExposed(t, tc.file, tc.variable, command+tc.flags)
			if code != wantCode || !strings.Contains(said, tc.refusal) {
				t.Errorf("%s, %q: exit code %d: %s", tc.name, command, code, said)
			}
		}
	}
}

// Orchestrators pass the setting on to the nodes that they launch, but only if it applies to themselves.
func TestTLSOverridesInsecure(t *testing.T) {
	on := Exposure{Insecure: "on"}
	if !on.IsInsecure(secure.TLSFiles{}) || on.IsInsecure(secure.TLSFiles{Cert: "c"}) || (Exposure{}).IsInsecure(secure.TLSFiles{}) {
		t.Error("a process is insecure only with the setting, and without TLS")
	}
}
