package recovery_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// A recovery of the orchestrators gives up no more vnodes than --vnode names.
func TestRecoveryOfSomeVnodes(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		for _, name := range []string{"orch1", "node2", "node3"} {
			f.Crash(name, sim.Kill)
		}
		f.Run("recover", "--without", "node2,node3", "--accept-loss", "--vnode", "1", "--dry-run").Want(t, 2, "--vnode leaves out some")
	})
}
