package orchestrator

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// uneven returns a ring of which n4 has far less than the others.
func uneven(t *testing.T) (*clusterstate.State, *Config) {
	s, cfg, moves := four(t)
	s = start(t, s, "apply", moves[:8])
	s = runOn(t, s, cfg, nil)
	return s, cfg
}

func TestRebalance(t *testing.T) {
	s, cfg := uneven(t)
	calm := func(o *observed) { o.now = time.Hour }
	if _, did := play(t, s, cfg, calm); len(did) != 0 {
		t.Fatalf("with the policy accept: %q", did)
	}
	s = setSettings(t, s, func(set *topology.Settings) { set.Rebalance.Policy = topology.RebalanceAuto })
	for name, busy := range map[string]func(*observed){
		"busy":     func(o *observed) { o.now, o.cpu = time.Hour, 0.41 },
		"degraded": func(o *observed) { o.now, o.dead = time.Hour, []uint64{2} },
		"unknown":  func(o *observed) { o.now, o.unknown = time.Hour, []uint64{3} },
	} {
		if _, did := play(t, s, cfg, busy); len(did) != 0 {
			t.Errorf("%s: %q", name, did)
		}
	}
	s, did := play(t, s, cfg, calm)
	happened(t, did, "slots are spread better", "operation 2 is done")
	if n := s.Topology.SlotCounts(3)[4]; n != 48 {
		t.Errorf("n4 has %d slots, want 48", n)
	}
	// It has come to rest.
	if _, did := play(t, s, cfg, func(o *observed) { o.now = 10 * time.Hour }); len(did) != 0 {
		t.Errorf("it goes on: %q", did)
	}
}

// crowded counts the vnodes that have replicas in fewer zones than they could.
func crowded(t *topology.Topology) int {
	return placement.Crowded(placement.Of(t), placement.Members(t), placement.Uses(t)...)
}

// An operation that was aborted can leave vnodes with two replicas in one zone.
func TestRebalanceSpreadsOverZones(t *testing.T) {
	cfg := testConfig(1)
	cfg.Bootstrap.FoundingNodes, cfg.Bootstrap.Vnodes = 6, 64
	s, _ := settle(t, nil, &cfg)
	for i := range 6 {
		s = registerNode(t, s, fmt.Sprint("n", i+1), fmt.Sprint("z", i%3))
	}
	s, _ = settle(t, s, &cfg)
	ring := s.Topology.Ring[0].Slots
	var moves []*topologyv1.Move
	for to := uint64(1); to <= 6 && len(moves) == 0; to++ { // to the zone of the second slot
		if n := s.Topology.Node(to); to != ring[1].Node && n.Zone == s.Topology.Node(ring[1].Node).Zone {
			moves = append(moves, &topologyv1.Move{From: ring[0].Node, To: to})
		}
	}
	s = runOn(t, start(t, s, "apply", moves), &cfg, nil)
	calm := func(o *observed) { o.now = time.Hour }
	if n := crowded(s.Topology); n != 1 {
		t.Fatalf("%d vnodes are crowded", n)
	}
	if _, did := play(t, s, &cfg, calm); len(did) != 0 {
		t.Fatalf("with the policy accept: %q", did)
	}
	s = setSettings(t, s, func(set *topology.Settings) { set.Rebalance.Policy = topology.RebalanceAuto })
	s, did := play(t, s, &cfg, calm)
	happened(t, did, "1 vnodes have replicas in fewer zones than they could, and 0 after", "operation 2 is done")
	if n := crowded(s.Topology); n != 0 {
		t.Errorf("%d vnodes are crowded", n)
	}
	if _, did := play(t, s, &cfg, func(o *observed) { o.now = 10 * time.Hour }); len(did) != 0 {
		t.Errorf("it goes on: %q", did)
	}
}

func TestRebalanceCoolsDown(t *testing.T) {
	s, cfg := uneven(t)
	s = setSettings(t, s, func(set *topology.Settings) { set.Rebalance.Policy = topology.RebalanceAuto })
	at := func(now time.Duration) func(*observed) { return func(o *observed) { o.now = now } }
	s, did := play(t, s, cfg, at(time.Hour))
	happened(t, did, "slots are spread better")
	s = start(t, s, "apply", movesTo(t, s, 1, 2, 3)) // somebody takes it all back
	s = runOn(t, s, cfg, nil)
	s = start(t, s, "apply", movesTo(t, s, 1, 2, 3, 4)[:8])
	s = runOn(t, s, cfg, nil)
	if _, did := play(t, s, cfg, at(time.Hour+59*time.Minute)); len(did) != 0 {
		t.Errorf("within the cooldown: %q", did)
	}
	_, did = play(t, s, cfg, at(time.Hour+61*time.Minute))
	happened(t, did, "slots are spread better")
}

func TestRebalanceByBytes(t *testing.T) {
	s, cfg := ringOfVnodes(t, 4, 64)
	s = setSettings(t, s, func(set *topology.Settings) {
		set.Rebalance.Policy, set.Placement = topology.RebalanceAuto, topology.PlaceWeighted
	})
	held := make(placement.Holdings, 1)
	for v := range s.Topology.Ring {
		bytes := uint64(1 << 20)
		if s.Topology.Ring[v].Slots[0].Node == 1 {
			bytes = 16 << 20
		}
		held[0] = append(held[0], bytes)
	}
	if _, did := play(t, s, cfg, func(o *observed) { o.now = time.Hour }); len(did) != 0 {
		t.Fatalf("before it is known what vnodes hold: %q", did)
	}
	above := func() float64 {
		_, bytes := placement.Spread(s.Topology, placement.Of(s.Topology), placement.Members(s.Topology), held)
		return bytes.MaxOverMean - 1
	}
	before := above()
	s, did := play(t, s, cfg, func(o *observed) { o.now, o.held = time.Hour, held })
	happened(t, did, "slots are spread better")
	if after := above(); before < 0.2 || after > before/2 {
		t.Errorf("a node has %.2f above the mean, and had %.2f: %s", after, before, strings.Join(did, "\n"))
	}
}

// With few large shards, a plan that evens out one namespace may leave the others, and the bytes of the nodes, much less even.
func TestNoRebalanceMakesTheClusterLessEven(t *testing.T) {
	founded, _ := ringOfVnodes(t, 6, 32)
	founded = setSettings(t, founded, func(set *topology.Settings) { set.Rebalance.Policy = topology.RebalanceAuto })
	begun := 0
	for seed := range uint64(200) {
		s := *founded
		var held placement.Holdings
		s.Topology, held = withRandomShards(founded.Topology, rand.New(rand.NewPCG(seed, 0)))
		command := rebalance(&s, observed{now: time.Hour, held: held}.view())
		if command == nil {
			continue
		}
		begun++
		imbalance := func(a placement.Assignment) (sum float64) {
			nodes := placement.Members(s.Topology)
			_, bytes := placement.Spread(s.Topology, a, nodes, held)
			for _, e := range append(placement.ShardEvenness(s.Topology, a, nodes, held), bytes) {
				sum += e.MaxOverMean - 1
			}
			return sum
		}
		ring := placement.Of(s.Topology)
		before := imbalance(ring)
		for _, m := range command.GetMutations()[0].GetStartOperation().GetOperation().GetMoves() {
			ring[m.GetVnode()][m.GetSlot()] = m.GetTo()
		}
		if after := imbalance(ring); after >= before {
			t.Errorf("seed %d: the imbalances add up to %.2f, and to %.2f after the moves", seed, before, after)
		}
	}
	if begun < 20 {
		t.Errorf("only %d rebalances have begun: the test shows little", begun)
	}
}

// withRandomShards adds three sharded namespaces, whose shards differ much in size.
func withRandomShards(ring *topology.Topology, rng *rand.Rand) (*topology.Topology, placement.Holdings) {
	t := *ring
	for id := uint32(10); id < 13; id++ {
		rule, _ := partition.Sharded(2 + rng.IntN(7))
		ns := topology.Namespace{ID: id, Name: fmt.Sprint("ns", id), N: 3, Conditional: true, Partition: rule}
		t.Namespaces = append(slices.Clone(t.Namespaces), t.WithShardsPlaced(ns))
		t.Reindex()
	}
	held := placement.NewHoldings(&t)
	for i := range t.Namespaces {
		for _, v := range t.Namespaces[i].ShardVnodes.All() {
			held[i][v] = 1 << (14 + rng.IntN(12))
		}
	}
	return &t, held
}
