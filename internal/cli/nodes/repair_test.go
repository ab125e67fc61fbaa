package nodes_test

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestRepair(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRepair)
}

func testRepair(t *testing.T, f *clitest.Cluster) {
	for i := range 20 {
		f.Run("put", fmt.Sprint("k", i), "v").Want(t, 0)
	}
	for _, node := range []string{"node1", "node2", "node3"} {
		f.Run("repair", "start", node).Want(t, 0, node+" begins a round")
	}
	time.Sleep(time.Minute)
	f.Run("repair", "status", "node1", "--vnodes").Want(t, 0, "node1  default        0  equal")
	// The rounds of a cluster differ from run to run.
	clitest.Alter(f, func(r *adminv1.GetRepairStatusResponse) error {
		proto.Reset(r)
		r.Rounds, r.LastRoundAgeMs, r.LastRoundTookMs = 12, 8_000, 61_000
		r.BytesRead, r.RecordsSent, r.RecordsReceived, r.DirtyVnodes = 3<<20, 1600, 12, 1
		r.Vnodes = []*adminv1.VnodeRepair{
			{Namespace: "default", Vnode: 0, State: adminv1.VnodeRepair_STATE_EQUAL, AgeMs: 9_000, Records: 4200, Certificate: uint64(hlc.At(1772366400000))},
			{Namespace: "default", Vnode: 3, State: adminv1.VnodeRepair_STATE_FAILED, AgeMs: 70_000, Records: 4100, Differences: 12, Reason: "node3 is down", Dirty: true},
			{Namespace: "default", Vnode: 6, State: adminv1.VnodeRepair_STATE_WAITING},
		}
		return nil
	})
	f.Golden("repair-status", f.Run("repair", "status", "--vnodes").Want(t, 0).Stdout)
	f.Golden("repair-status-json", f.Run("repair", "status", "node1", "--vnodes", "-o", "json").Want(t, 0).Stdout)
	f.Unaltered()
	// A node that does not do as it is told is named; the others do.
	clitest.AlterOf(f, "node3", func(*adminv1.PauseRepairResponse) error {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonStopping, "node3 is stopping")
	})
	f.Run("repair", "pause").Want(t, 0, "node1 pauses", "node2 pauses", "kvctl: node3: node3 is stopping")
	f.Run("repair", "status", "node2").Want(t, 0, "paused")
	f.Run("repair", "start", "#2").Want(t, 0, "node2 begins a round")
	f.Run("repair", "status", "node2").Want(t, 0, "runs")
	f.Run("repair", "status", "node1").Want(t, 0, "paused")
	f.Run("repair", "pause", "node3").Want(t, 4, "node3")
	f.Run("repair", "status", "nobody").Want(t, 3, "nobody")
	f.Run("repair", "stats").Want(t, 2, "status")
}
