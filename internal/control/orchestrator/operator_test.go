package orchestrator

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestDisksNeeded(t *testing.T) {
	for _, tc := range []struct {
		w, want string
		dead    []uint64
		rotten  uint64
	}{
		{w: "2"}, {w: "2", dead: []uint64{2}, want: "n1 n3"}, {w: "2", dead: []uint64{1, 2}, want: "n1 n2 n3"},
		{w: "2", dead: []uint64{2}, rotten: 3, want: "n1 n2 n3"},
		{w: "1", dead: []uint64{2}, want: "n1 n2 n3"}, {w: "all", dead: []uint64{2}, want: "n1 n2 n3"},
	} {
		s, _ := ringOf(t, 3)
		w, err := quorum.Parse(tc.w)
		s.Topology.Namespaces[0].W = w
		v := alive(s, tc.dead...)
		v.status = func(node uint64) *adminv1.NodeStatus {
			return map[uint64]*adminv1.NodeStatus{tc.rotten: {Quarantines: []*adminv1.VnodeRange{{}}}}[node]
		}
		if got := strings.Join(slices.Sorted(maps.Keys(disksNeeded(s.Topology, v))), " "); err != nil || got != tc.want {
			t.Errorf("%+v: %q, %v", tc, got, err)
		}
	}
}

func TestADiskIsNeededWhileAnotherIsFilled(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s, _ = play(t, registerNode(t, s, "n2", "again"), cfg, func(o *observed) { lose(2)(o); o.fillings[4] = nil })
	if c := describeNodes(s, alive(s, 2, 3)); c.Members["n3"].Needed == "" || !c.Members["n2"].Up {
		t.Errorf("%+v", c)
	}
}

func TestVoteNeeded(t *testing.T) {
	all := []*adminv1.ObservedOrchestrator{{Name: "a", Reachable: true}, {Name: "b", Reachable: true}, {Name: "c"}}
	if voteNeeded(all, "c") != "" || voteNeeded(all, "b") == "" {
		t.Error("only c can be spared")
	}
	if all[1].Status = (&adminv1.OrchestratorStatus{Refusal: "empty"}); voteNeeded(all, "c") == "" {
		t.Error("c is spared although b does not vote")
	}
}

func TestADrainedNodeStopsBeforeItIsRemoved(t *testing.T) {
	operated := func(now time.Duration) func(*observed) {
		return func(o *observed) { o.provisions, o.operated, o.now = true, true, now }
	}
	apply := func(s *clusterstate.State, cmd *topologyv1.Command) *clusterstate.State {
		s, _, err := s.Apply(cmd)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	s, cfg := ringOf(t, 4)
	s, _ = play(t, apply(s, shrink(s, &capacity.Decision{Leave: []uint64{4}}, alive(s))), cfg, operated(0))
	if endOf(s, 4) == nil || s.Topology.Node(4) == nil || s.Topology.HasDataOn(4) {
		t.Fatalf("provisions %+v, nodes %+v", s.Provisions, s.Topology.Nodes)
	}
	abort := &topologyv1.SteerOperation{Id: s.Active().ID, State: topologyv1.Operation_STATE_ABORTING}
	aborted, _ := play(t, apply(s, command(s.Topology, "", "", "", &topologyv1.Mutation{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: abort}})), cfg, operated(0))
	stopped, _ := play(t, apply(s, steered(s, endOf(s, 4), clusterstate.Provided, 4, "")), cfg, operated(0))
	late, _ := play(t, s, cfg, operated(2*stopTimeout))
	for name, s := range map[string]*clusterstate.State{"aborted": aborted, "stopped": stopped, "late": late} {
		if s.Topology.Node(4) != nil || s.Active() != nil {
			t.Errorf("%s: the node is not removed", name)
		}
	}
}

func TestNotesEndWithTheOperator(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s, _, err := s.Apply(condition(s, clusterstate.ConditionProvision, "provision", "an upgrade is in progress", ""))
	if err != nil {
		t.Fatal(err)
	}
	for _, operated := range []bool{true, false} {
		if s, _ = play(t, s, cfg, func(o *observed) { o.operated = operated }); (s.Condition(clusterstate.ConditionProvision) != "") != operated {
			t.Errorf("with an operator: %t, the conditions are %v", operated, s.Conditions)
		}
	}
}

func TestALaunchedNodeWaitsForItsDisk(t *testing.T) {
	top := &topology.Topology{Settings: topology.DefaultSettings(), Nodes: []topology.Node{{Incarnation: 1, Name: "node1"}}}
	v := observed{dead: []uint64{1}, operated: true}.view()
	for extra, want := range map[time.Duration]bool{v.launchTimeout / 2: false, 2 * v.launchTimeout: true} {
		v.down = func(uint64) time.Duration { return top.Settings.ReplaceAfter + extra }
		if v.dead(top, 1) != want {
			t.Errorf("%s after replace_after: want dead to be %t", extra, want)
		}
	}
}
