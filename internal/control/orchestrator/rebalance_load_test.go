package orchestrator

import (
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestRebalanceByLoad(t *testing.T) {
	s, cfg := ringOfVnodes(t, 4, 64)
	s = setSettings(t, s, func(set *topology.Settings) {
		set.Rebalance.Policy, set.Rebalance.Threshold = topology.RebalanceAuto, 0.1
	})
	cmd, _, err := createNamespace(s, "p", topology.NamespaceSettings{Partition: new("tag")})
	if err == nil {
		s, _, err = s.Apply(cmd)
	}
	if err != nil {
		t.Fatal(err)
	}
	// All vnodes have the same size, and those without n4 have all requests.
	under := func(perSecond float64) (_ *clusterstate.State, did []string) {
		held := placement.NewHoldings(s.Topology)
		var loads []*adminv1.VnodeLoad
		for v := range s.Topology.Vnodes {
			if held[1][v] = 1 << 30; !s.Topology.Owns(4, v, 3) {
				loads = append(loads, &adminv1.VnodeLoad{NamespaceId: s.Topology.Namespace("p").ID, Vnode: v, PerSecond: perSecond})
			}
		}
		return play(t, s, cfg, func(o *observed) { o.now, o.held = time.Hour, held.Weights(s.Topology, loads) })
	}
	if _, did := under(1); len(did) != 0 {
		t.Errorf("for a few requests: %q", did)
	}
	after, did := under(1000)
	if happened(t, did, "slots are spread better"); after.Topology.SlotCounts(3)[4] <= s.Topology.SlotCounts(3)[4] {
		t.Error("n4 has got no slots")
	}
}
