package connect_test

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Commands that give nodes only a moment by default wait for them if --timeout is raised.
func TestRaisedTimeoutAppliesToNodes(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		f.PutAll("a", "b", "c")
		commands := [][]string{{"ring", "distribution"}, {"namespace", "ls"}}
		clitest.Intercept(f, func(*adminv1.GetNodeUseRequest) error {
			time.Sleep(3 * time.Second)
			return nil
		})
		for _, args := range commands {
			if r := f.Run(args...); r.Stderr == "" {
				t.Errorf("%v says nothing of the slow nodes:\n%s", args, r.Stdout)
			}
			if r := f.Run(append(args, "--timeout", "20s")...).Want(t, 0); r.Stderr != "" {
				t.Errorf("%v does not wait for the slow nodes: %s", args, r.Stderr)
			}
		}
	})
}
