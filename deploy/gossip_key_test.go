package deploy_test

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestTLSWithoutAGossipKeyIsRefused(t *testing.T) {
	slow.Test(t)
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	for _, program := range []string{"kvnode", "kvorch"} {
		out, err := exec.Command(filepath.Join(bin, program), "config", "validate", "--config", "systemd/"+program+".yaml", "--gossip_key=").CombinedOutput()
		if err == nil || !strings.Contains(string(out), "gossip_key is missing") {
			t.Errorf("%s: %v: %s", program, err, out)
		}
	}
}
