package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

type composeService struct {
	Environment map[string]string
	Ports       []string
}

func composeServices(t *testing.T, file string) map[string]composeService {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("compose", file))
	if err != nil {
		t.Fatal(err)
	}
	var compose struct{ Services map[string]composeService }
	if err := yaml.Unmarshal(b, &compose); err != nil || len(compose.Services) == 0 {
		t.Fatalf("%s has no services: %v", file, err)
	}
	return compose.Services
}

// The processes of the compose cluster accept their settings without TLS, so its ports must be published only on loopback.
func TestComposeIsInsecureOnlyOnItsMachine(t *testing.T) {
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	withTLS := composeServices(t, "secure.yml")
	for name, service := range composeServices(t, "docker-compose.yml") {
		for _, port := range service.Ports {
			if !strings.HasPrefix(port, "127.0.0.1:") {
				t.Errorf("%s publishes %s", name, port)
			}
		}
		program, args := "kvnode", []string{"config", "print", "--data_dir", "/data"}
		if strings.HasPrefix(name, "orch") {
			program, args = "kvorch", append(args, "--config", "compose/kvorch.yaml")
		}
		cmd := exec.Command(filepath.Join(bin, program), args...)
		cmd.Env = programs.Environ(t)
		for variable, value := range service.Environment {
			if !strings.Contains(value, "${") {
				cmd.Env = append(cmd.Env, variable+"="+value)
			}
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", name, err, out)
		}
		if got := withTLS[name].Environment[strings.ToUpper(program)+"_INSECURE"]; got != "off" {
			t.Errorf("with TLS, the setting insecure of %s is %q", name, got)
		}
	}
}
