package devcluster

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// TestProcessesTakeTheirConfiguration holds the written files against what kvnode
// and kvorch read.
func TestProcessesTakeTheirConfiguration(t *testing.T) {
	slow.Test(t)
	dir := t.TempDir()
	st, insecure := testState(), false
	write := func(name string) string {
		t.Helper()
		picked, err := st.pick([]string{name})
		if err != nil {
			t.Fatal(err)
		}
		if err := st.writeConfig(dir, "/opt", picked[0].member, insecure); err != nil {
			t.Fatal(err)
		}
		return configPath(dir, name)
	}
	read := func(name string, into any) {
		t.Helper()
		b, err := os.ReadFile(write(name))
		if err != nil {
			t.Fatal(err)
		}
		dec := yaml.NewDecoder(bytes.NewReader(b))
		dec.KnownFields(true)
		if err := dec.Decode(into); err != nil {
			t.Fatalf("%s: %v\n%s", name, err, b)
		}
	}

	n := node.Defaults()
	read("node2", &n)
	n.Complete()
	if err := n.Validate(); err != nil {
		t.Error(err)
	}
	if n.Name != "node2" || n.Zone != "z2" || n.Advertise != "127.0.0.1:7410" || n.Orchestrators[0] != "127.0.0.1:7390" {
		t.Errorf("node2 reads %+v", n)
	}

	if n.CPULimit != 0 {
		t.Errorf("node2 has %v cores, want all", n.CPULimit)
	}
	st.Settings.CPULimit = 0.5
	read("node2", &n)
	if n.CPULimit != 0.5 {
		t.Errorf("node2 has %v cores, want 0.5", n.CPULimit)
	}
	if got := (Settings{Nodes: 3, Autonomy: true}).allowance(6); got != 0.5 {
		t.Errorf("of 6 cores, one of up to 12 nodes has %v, want 0.5", got)
	}

	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	insecure = true
	out, err := exec.Command(filepath.Join(bin, "kvnode"), "config", "print", "--config", write("node2")).Output()
	err = errors.Join(err, yaml.Unmarshal(out, &n))
	if err != nil || n.Listen != "0.0.0.0:7410" || n.Advertise != "127.0.0.1:7410" || n.AdminListen != "0.0.0.0:7411" || n.GossipListen != "127.0.0.1:7412" {
		t.Errorf("in a container node2 reads %+v, %v", n, err)
	}

	out, err = exec.Command(filepath.Join(bin, "kvorch"), "config", "print", "--config", write("orch1")).Output()
	var o orchestratorConfig
	if err = errors.Join(err, yaml.Unmarshal(out, &o)); err != nil {
		t.Fatal(err)
	}
	if h := o.Bootstrap.HealthChecks; h.Interval != time.Second || h.Timeout != 500*time.Millisecond || h.HealthyThreshold != 2 || h.UnhealthyThreshold != 3 {
		t.Errorf("orch1 reads health checks %+v", h)
	}
	if o.Bootstrap.FoundingNodes != 2 || o.ElectionTimeout != 500*time.Millisecond || o.Peers[0].RaftAddress != "127.0.0.1:7393" {
		t.Errorf("orch1 reads %+v", o)
	}
}
