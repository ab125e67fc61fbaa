package process

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Neither config print nor an error about the settings shows a secret: both end up in logs and in tickets.
func TestSettingsShowNoSecrets(t *testing.T) {
	type config struct {
		GossipKey string   `yaml:"gossip_key"`
		KeyFile   string   `yaml:"backup_key_file"`
		Env       []string `yaml:"env"`
	}
	p := Program[config]{
		Name: "prog", EnvPrefix: "PROG_", Defaults: func() config { return config{} }, Validate: func(*config) error { return nil },
		Log: func(*config) Log { return DefaultLog },
	}
	for _, c := range []struct{ file, flags, want string }{
		{"", "--gossip_key 12345", "gossip_key: (hidden)"},
		{"backup_key_file: /etc/key", "", "backup_key_file: /etc/key"},
		{"env: [KVNODE_GOSSIP_KEY=12345==, AWS_SECRET_ACCESS_KEY=12345, A=1]", "", "- A=1"},
		{"env: [kvnode, --gossip_key, 12345==, --gossip_key=12345, --zone, a]", "", "- a\n"},
		{"env: ['HTTPS_PROXY=http://user:12345@proxy']", "", "user:(hidden)@proxy"},
		{`gossip_key: "12345\n"`, "", "white space"},
		{"gossip_key: 12345", "", "put it in quotes"},
		{"", "-gossip_key=12345", "-gossip_key"},
		{"", "--gossip_key= 12345", "no space"},
	} {
		path := filepath.Join(t.TempDir(), "config.yaml")
		if err := os.WriteFile(path, []byte(c.file), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		p.run(context.Background(), append([]string{"config", "print", "--config", path}, strings.Fields(c.flags)...), &out, &out, func() []string { return nil })
		if said := strings.ReplaceAll(out.String(), path, ""); strings.Contains(said, "12345") || !strings.Contains(said, c.want) {
			t.Errorf("%s %s: got %q, want %q and no secret", c.file, c.flags, said, c.want)
		}
	}
}
