package backups_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestARestoreThatDoesNotFitChangesNothing(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		dir, _ := backupOfOrders(t, f, 1000, 10)
		f.AlterStatus(func(s *adminv1.NodeStatus) { s.DiskUsedBytes, s.DiskAvailableBytes = 0, s.GetDiskReserveBytes()+100 })
		epoch := f.Topology().Epoch
		f.Run("restore", dir, "-n", "orders").Want(t, 1, "namespace orders cannot be restored: not enough disk space: node1")
		if now := f.Topology().Epoch; now != epoch {
			t.Errorf("the refused restore has changed the epoch from %d to %d", epoch, now)
		}
		f.Unaltered()
		f.Run("restore", dir, "-n", "orders").Want(t, 0, "restored namespace orders")
	})
}
