package ring_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestRing(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 4}, testRing)
}

// silent makes GetNodeUse fail on all nodes.
func silent(f *clitest.Cluster) {
	clitest.Alter(f, func(*adminv1.GetNodeUseResponse) error {
		return kverror.Errorf(codes.Internal, kverror.ReasonInternal, "the store cannot be read")
	})
}

// hold stores the same number of records in every vnode.
func hold(t *testing.T, f *clitest.Cluster) {
	t.Helper()
	c := f.Client()
	defer c.Close()
	top := f.Topology()
	stored := make([]int, len(top.Ring))
	for i, full := 0, 0; full < len(stored); i++ {
		key := fmt.Append(nil, "key", i)
		v := top.VnodeOf(nil, key)
		if stored[v] == 10 {
			continue
		}
		if _, err := c.Put(t.Context(), key, make([]byte, 1<<10)); err != nil {
			t.Fatal(err)
		}
		if stored[v]++; stored[v] == 10 {
			full++
		}
	}
	time.Sleep(30 * time.Second) // all replicas have them
}

func testRing(t *testing.T, f *clitest.Cluster) {
	f.Spare("spare", "z2")
	// A move takes less than a second.
	clitest.Alter(f, func(r *topologyv1.GetTopologyResponse) error {
		s := r.GetTopology().GetRing()[3].GetSlots()[1]
		s.Incoming, s.Phase, s.Since = 5, topologyv1.Phase_PHASE_WRITE_BOTH_READ_OLD, 1
		return nil
	})
	f.Golden("ring-show", f.Run("ring", "show").Want(t, 0).Stdout)
	f.Unaltered()
	silent(f)
	r := f.Run("ring", "distribution").Want(t, 0)
	if !strings.Contains(r.Stdout, "-  ████") || !strings.Contains(r.Stderr, "node3 does not report what it holds: the store cannot be read") {
		t.Errorf("of nodes that say nothing: %s%s", r.Stdout, r.Stderr)
	}
	f.Unaltered()
	f.Golden("ring-describe", f.Run("ring", "describe", "hello").Want(t, 0).Stdout)
	f.Golden("ring-describe-json", f.Run("ring", "describe", "hello", "-o", "json").Want(t, 0).Stdout)
	f.Run("ring", "describe", "k", "-n", "nope").Want(t, 3)
	hold(t, f)
	f.Crash("node3", sim.Kill)
	// The client chooses at random which node it asks.
	clitest.Alter(f, func(r *adminv1.GetNodeStatusResponse) error {
		r.GetStatus().Get = &adminv1.OperationStats{PerSecond: 1000 + float64(r.GetStatus().GetIncarnation())}
		r.GetStatus().Put, r.GetStatus().Scan = nil, nil
		return nil
	})
	f.Golden("ring-distribution", f.Run("ring", "distribution").Want(t, 0).Stdout)
	f.Golden("ring-distribution-json", f.Run("ring", "distribution", "-o", "json").Want(t, 0).Stdout)
}
