package settings_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestConfigFileWithBooleans(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("config", "set", "-f", clitest.File(t, "copysets: false\naccess: false\nbackup: {paused: true}\n")).Want(t, 0)
		if s := f.Topology().Settings; s.Copysets != topology.Off || s.Backup.Paused != topology.On {
			t.Errorf("copysets is %s, and backup.paused is %s", s.Copysets, s.Backup.Paused)
		}
	})
}
