package ring_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestGCExplain(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testGCExplain)
}

func testGCExplain(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "dead", "v").Want(t, 0)
	f.Run("put", "alive", "v").Want(t, 0)
	vnode := int(clitest.Decode(t, f.Run("ring", "describe", "dead", "-o", "json").Want(t, 0).Stdout)["vnode"].(float64))
	other := fmt.Sprint((vnode + 1) % 8)
	time.Sleep(5 * time.Minute) // the replicas were found equal
	f.Golden("gc-explain-vnode-json", f.Run("gc", "explain", "--vnode", other, "-o", "json").Want(t, 0).Stdout)
	f.Run("gc", "explain", "--vnode", other).Want(t, 0, "nothing keeps its deleted records")

	f.Crash("node3", sim.Kill)
	time.Sleep(10 * time.Second)
	f.Run("del", "dead").Want(t, 0)
	time.Sleep(5 * time.Second)
	// The node that coordinated the deletion keeps the hint.
	coordinated := strings.NewReplacer("node1 keeps", "NODE keeps", "node2 keeps", "NODE keeps")
	f.Golden("gc-explain", coordinated.Replace(f.Run("gc", "explain", "dead").Want(t, 0).Stdout))
	f.Golden("gc-explain-json", coordinated.Replace(f.Run("gc", "explain", "dead", "-o", "json").Want(t, 0).Stdout))
	f.Run("gc", "explain", "alive").Want(t, 0, "neither deleted nor expired")
	f.Run("gc", "explain", "nobody").Want(t, 0, "none of the replicas that answered has a record")
	f.Run("gc", "explain", "--vnode", fmt.Sprint(vnode)).Want(t, 0, "deleted records wait", "1 hint")
	f.Run("gc", "explain", "--vnode", other).Want(t, 0, "none of the replicas that answered has deleted records", "node3 does not answer")
	f.Run("gc", "explain").Want(t, 2, "either a KEY or --vnode")
	f.Run("gc", "explain", "k", "--vnode", "1").Want(t, 2, "either a KEY or --vnode")
	f.Run("gc", "explain", "--vnode", "-1").Want(t, 2, "vnode")
}
