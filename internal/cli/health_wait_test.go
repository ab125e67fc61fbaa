package cli_test

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// The nodes of a new cluster are not down while they wait for the ring, and --wait waits with them.
func TestHealthOfANewCluster(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		var answersWithoutRing atomic.Int64
		answersWithoutRing.Store(1000)
		f.AlterStatus(func(s *adminv1.NodeStatus) {
			if answersWithoutRing.Load() > 0 {
				s.State = adminv1.NodeStatus_STATE_STARTING
			}
		})
		clitest.Alter(f, func(r *adminv1.GetClusterStatusResponse) error {
			if answersWithoutRing.Add(-1) > 0 {
				r.Topology.Ring = nil
			}
			return nil
		})
		for _, args := range [][]string{{"health"}, {"health", "--wait"}} {
			r := f.Run(args...).Want(t, 4, "the ring has not formed yet", "node node1 is starting")
			if strings.Contains(r.Stdout, "is down") {
				t.Errorf("%s prints\n%s", args, r.Stdout)
			}
		}
		answersWithoutRing.Store(5)
		f.Run("health", "--wait").Want(t, 0, "ok\n")
	})
}
