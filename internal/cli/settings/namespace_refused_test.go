package settings_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// A conversion that is refused leaves the other settings of its command as they were.
func TestRefusedConversionChangesNothing(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.PutAll("a", "b", "c")
		f.AlterStatus(func(s *adminv1.NodeStatus) { s.DiskAvailableBytes = 1 })
		epoch := f.Topology().Epoch
		f.Run("namespace", "set", "default", "--redis", "--ttl", "1h").Want(t, 1, "cannot be converted")
		if now := f.Topology().Epoch; now != epoch {
			t.Errorf("the refused command has changed the epoch from %d to %d", epoch, now)
		}
	})
}
