package orchestrator

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/capacity"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// diskAt returns a disk of 100 GiB of which a node uses some.
func diskAt(percent uint64) space.Disk {
	return space.Disk{Used: percent << 30, Available: (100 - percent) << 30, Reserve: 2 << 30}
}

var (
	tinyDisk      = space.Disk{Available: 5 << 30, Reserve: 2 << 30}
	exhaustedDisk = space.Disk{Used: 10 << 30, Available: 1 << 30, Reserve: 2 << 30, LowFor: 2 * space.Patience}
)

// disksAt returns equally full disks for the first nodes, followed by other disks.
func disksAt(nodes int, percent uint64, others ...space.Disk) []space.Disk {
	return append(slices.Repeat([]space.Disk{diskAt(percent)}, nodes), others...)
}

func viewWith(s *clusterstate.State, disks []space.Disk) view {
	o := everywhere(s)
	o.disks = disks
	return o.view()
}

func TestADeadNodeIsReplacedOnlyWhereItFits(t *testing.T) {
	s, cfg := ringOf(t, 4)
	s = registerNode(t, s, "n5", "z")
	full := func(o *observed) { lose(4)(o); o.disks = disksAt(4, 80, tinyDisk, diskAt(0)) }
	s, did := play(t, s, cfg, full)
	if why := s.Condition(clusterstate.ConditionRecovery); len(did) > 0 || !strings.Contains(why, "too little disk space for its replicas: add a node") {
		t.Fatalf("%q, and the condition is %q", did, why)
	}
	s, did = play(t, s, cfg, func(o *observed) { full(o); o.provisions = true })
	happened(t, did, "a node is to be launched")
	s, did = play(t, registerNode(t, s, "n6", "z"), cfg, full)
	happened(t, did, "n6 takes the place of n4", "n4, #4, has left")
	if why := s.Condition(clusterstate.ConditionRecovery); why != "" {
		t.Errorf("the condition is still %q", why)
	}
}

func TestLossWarning(t *testing.T) {
	for _, tc := range []struct {
		name   string
		nodes  int
		disks  []space.Disk
		warned bool
	}{
		{"three nodes, which are never replaced", 3, disksAt(3, 90), false},
		{"four nodes at 60%", 4, disksAt(4, 60), false},
		{"four nodes at 70%", 4, disksAt(4, 70), true},
		{"one smaller disk", 4, disksAt(3, 30, space.Disk{Used: 30 << 30, Available: 10 << 30}), true},
		{"a spare", 4, disksAt(4, 70, diskAt(0)), false},
		{"a spare that is too small", 4, disksAt(4, 70, tinyDisk), true},
	} {
		s, _ := ringOf(t, tc.nodes)
		if len(tc.disks) > tc.nodes {
			s = registerNode(t, s, "spare", "z")
		}
		if got := lossWarning(s, viewWith(s, tc.disks)); (got != "") != tc.warned {
			t.Errorf("%s: the warning is %q", tc.name, got)
		}
	}
}

// Full disks are the usual reason for a new node, so they must not keep it from joining.
func TestOnlySparesWithDiskSpaceJoin(t *testing.T) {
	s, cfg := ringOfVnodes(t, 6, 64)
	s = setSettings(t, s, func(set *topology.Settings) { set.Join = topology.JoinAuto })
	s = registerNode(t, s, "n7", "z")
	full := func(o *observed) { o.disks = disksAt(6, 95, tinyDisk, diskAt(0)) }
	s, did := play(t, s, cfg, full)
	if why := s.Condition(clusterstate.ConditionJoin); len(did) > 0 || !strings.Contains(why, "n7 has too little free disk space") {
		t.Fatalf("%q, and the condition is %q", did, why)
	}
	s, did = play(t, registerNode(t, s, "n8", "z"), cfg, full)
	happened(t, did, "n8 joins", "is done")
	if slots := s.Topology.SlotCounts(3); slots[7] > 0 || slots[8] == 0 {
		t.Errorf("the nodes have %v slots", slots)
	}
}

func TestOtherMovesNeedDiskSpace(t *testing.T) {
	s, _ := ringOf(t, 4)
	leave := &capacity.Decision{Leave: []uint64{4}}
	moves := movesTo(t, s, 1, 2, 3)
	for _, percent := range []uint64{40, 80} {
		v, fits := viewWith(s, disksAt(4, percent)), percent == 40
		if begun := shrink(s, leave, v) != nil; begun != fits {
			t.Errorf("at %d%%, scaling in begins: %t", percent, begun)
		}
		if err := checkMovesFit(s.Topology, moves, v); (err == nil) != fits {
			t.Errorf("at %d%%, a plan by hand: %v", percent, err)
		}
	}
}

func TestRebalancingNeedsDiskSpace(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = registerNode(t, s, "n4", "z")
	s = start(t, s, "apply", movesTo(t, s, 1, 2, 3, 4)[:1])
	s, _ = play(t, s, cfg, func(*observed) {})
	s = setSettings(t, s, func(set *topology.Settings) { set.Rebalance.Policy = topology.RebalanceAuto })
	if rebalance(s, viewWith(s, disksAt(3, 50, tinyDisk))) != nil {
		t.Error("slots move to a disk that is too small")
	}
	if rebalance(s, viewWith(s, disksAt(3, 50, diskAt(3)))) == nil {
		t.Error("no slots move to a disk that is large enough")
	}
}

// Whole slots would not fit, but those of a small namespace do.
func TestReplicasAreMeasuredOnFullDisks(t *testing.T) {
	s, _ := ringOf(t, 4)
	v, ns := viewWith(s, disksAt(4, 80)), &s.Topology.Namespaces[0]
	for vnodeBytes, fits := range map[uint64]bool{1 << 20: true, 6 << 30: false} {
		known, err := checkReplicasFit(s.Topology, ns, 4, v, func() placement.Holdings {
			held := placement.NewHoldings(s.Topology)
			held[0] = slices.Repeat([]uint64{vnodeBytes}, len(held[0]))
			return held
		})
		if !known || (err == nil) != fits {
			t.Errorf("with %d bytes in a vnode: %t, %v", vnodeBytes, known, err)
		}
	}
}

// The estimate was wrong, and the abort has freed the space again. The leader must not repeat the operation at once.
func TestAJoinThatRanOutOfSpaceWaits(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = setSettings(t, s, func(set *topology.Settings) { set.Join = topology.JoinAuto })
	s = registerNode(t, s, "n4", "z")
	s, _ = play(t, s, cfg, func(o *observed) { o.fillings[4] = nil })
	s, did := play(t, s, cfg, func(o *observed) { o.fillings[4], o.disks = nil, disksAt(3, 10, exhaustedDisk) })
	happened(t, did, "is aborted: n4 has too little free disk space")
	settled(t, s, did)
	s, did = play(t, s, cfg, func(o *observed) { o.now = shortageRetry - time.Second })
	if len(did) > 0 {
		t.Fatalf("%q", did)
	}
	_, did = play(t, s, cfg, func(o *observed) { o.now = shortageRetry })
	happened(t, did, "n4 joins")
}

// A starved node may be the only one with a write for which the other replicas have hints.
func TestAStarvedSlotWaitsForHints(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = registerNode(t, s, "n4", "z")
	s, _ = play(t, s, cfg, func(o *observed) { lose(3)(o); o.fillings[4] = nil })
	starved := func(o *observed) { o.fillings[4], o.disks = nil, disksAt(3, 10, exhaustedDisk) }
	s, did := play(t, s, cfg, func(o *observed) { starved(o); o.hints = []*adminv1.HintBacklog{{Target: 2, Count: 1}} })
	if s.Active() != nil || len(s.Topology.Incoming(4)) != 16 {
		t.Fatalf("the abort has not ended, or slots have left n4: %q", did)
	}
	s, did = play(t, s, cfg, starved)
	happened(t, did, "n3 takes the place of n4, which has too little free disk space")
	settled(t, s, did)
}
