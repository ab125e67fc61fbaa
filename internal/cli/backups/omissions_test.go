package backups_test

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestABackupWithoutLoginsFails(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		key := clitest.File(t, c.Run("backup", "key").Want(t, 0).Stdout)
		for code, exit := range map[codes.Code]int{codes.Internal: 1, codes.PermissionDenied: 0} {
			clitest.Intercept(c, func(*adminv1.GetLoginsRequest) error { return status.Error(code, "not now") })
			c.Run("backup", "create", t.TempDir(), "--key-file", key).Want(t, exit, "the tokens and passwords of users")
		}
	})
}

func TestARestoreWithoutItsSettingsFails(t *testing.T) {
	dir := t.TempDir()
	restore := func(t *testing.T, c *clitest.Cluster, args ...string) {
		clitest.Intercept(c, func(*adminv1.UpdateNamespaceRequest) error { return status.Error(codes.Internal, "not now") })
		c.Run(append([]string{"restore", dir}, args...)...).Want(t, 1, "cannot be turned on: not now", "cannot be set: not now")
	}
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		run(t, c, "namespace create orders --feed 1h --max-bytes 1GiB", "put k v -n orders", "backup create "+dir)
		restore(t, c, "-n", "orders", "--as", "copy")
		c.Run("get", "k", "-n", "copy").Want(t, 0)
	})
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, c *clitest.Cluster) {
		restore(t, c, "--cluster")
		c.Run("get", "k", "-n", "orders").Want(t, 0)
	})
}
