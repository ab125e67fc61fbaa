package orchestrator

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// loaded returns data nodes, of which the first is down and the others serve 7 requests a second.
func loaded(nodes int) (*topology.Topology, func(uint64) observation) {
	t := &topology.Topology{}
	for i := range nodes {
		t.Nodes = append(t.Nodes, topology.Node{Incarnation: uint64(i + 1), Role: topology.Data})
	}
	status := &adminv1.NodeStatus{Get: &adminv1.OperationStats{PerSecond: 5}, Put: &adminv1.OperationStats{PerSecond: 2}}
	return t, func(incarnation uint64) observation {
		if incarnation == 1 {
			return observation{verdict: verdict{state: topologyv1.NodeHealth_STATE_UNHEALTHY}, status: status}
		}
		return observation{verdict: verdict{state: topologyv1.NodeHealth_STATE_HEALTHY}, status: status}
	}
}

func TestLoadHistoryKeepsAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		top, observe := loaded(3)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var h loadHistory
		go h.run(ctx, func() *topology.Topology { return top }, observe)
		time.Sleep(3*time.Hour + time.Second)
		samples := h.proto().GetSamples()
		first, last := samples[0], samples[len(samples)-1]
		if len(samples) != 360 || first.GetAgeMs() != 3_591_000 || last.GetAgeMs() != 1000 {
			t.Errorf("%d samples, from %v to %v", len(samples), first, last)
		}
		if !slices.Equal(last.GetNodes(), []uint64{2, 3}) || !slices.Equal(last.GetOperations(), []float32{7, 7}) || &first.Nodes[0] != &last.Nodes[0] {
			t.Errorf("want the load of the two nodes that are up, and one list of them: %v", last)
		}
	})
}

func BenchmarkLoadSampleOf300Nodes(b *testing.B) {
	top, observe := loaded(300)
	var h loadHistory
	b.ReportAllocs()
	for b.Loop() {
		h.add(top, observe)
	}
}
