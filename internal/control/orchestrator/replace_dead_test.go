package orchestrator

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// newLeader returns a state as the next leader has it.
func newLeader(t *testing.T, s *clusterstate.State) *clusterstate.State {
	t.Helper()
	restored, err := clusterstate.StateFromProto(s.Proto())
	if err != nil {
		t.Fatal(err)
	}
	return restored
}

// play lets one leader after the other decide until there is nothing more to do, and
// returns what was done. Nodes are up to date, and filled with what they are assigned.
func play(t *testing.T, s *clusterstate.State, cfg *Config, change func(*observed)) (*clusterstate.State, []string) {
	t.Helper()
	var did []string
	for range 1000 {
		s = newLeader(t, s)
		o := everywhere(s)
		for _, n := range s.Topology.Nodes {
			o.fillings[n.Incarnation] = filled(s.Topology, n.Incarnation, true)
		}
		change(&o)
		after, what := next(t, s, cfg, o.view())
		if s = after; what == "" {
			return s, did
		}
		did = append(did, what)
	}
	t.Fatalf("no end: %q", did)
	return nil, nil
}

// happened reports whether something with each of the texts was done, in this order.
func happened(t *testing.T, did []string, texts ...string) {
	t.Helper()
	rest := did
	for _, text := range texts {
		i := slices.IndexFunc(rest, func(what string) bool { return strings.Contains(what, text) })
		if i < 0 {
			t.Fatalf("no %q, in this order, in:\n%s", text, strings.Join(did, "\n"))
		}
		rest = rest[i+1:]
	}
}

func lose(incarnations ...uint64) func(*observed) {
	return func(o *observed) { o.dead, o.lost = incarnations, incarnations }
}

func provisionOf(s *clusterstate.State, kind clusterstate.ProvisionKind) *clusterstate.Provision {
	for i := range s.Provisions {
		if p := &s.Provisions[i]; p.Kind == kind {
			return p
		}
	}
	return nil
}

func TestASpareTakesTheDeadNodesPlace(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = registerNode(t, s, "n4", "z")
	short := func(o *observed) { o.dead = []uint64{2} }
	if s, did := play(t, s, cfg, short); len(did) != 0 || s.Condition(clusterstate.ConditionRedundancy) != "some keys have only 2 of 3 replicas alive" {
		t.Fatalf("a node that is dead for a moment: %q, %q", did, s.Condition(clusterstate.ConditionRedundancy))
	}
	s, did := play(t, s, cfg, func(o *observed) { lose(2)(o); o.provisions = true })
	happened(t, did, "n4 takes the place of n2, which is dead (16 moves)", "n2, #2, has left")
	if s.Topology.Node(2) != nil || s.Topology.SlotCounts(3)[4] != 16 || s.Condition(clusterstate.ConditionRedundancy) != "" {
		t.Errorf("after all: %+v, %q", s.Topology.SlotCounts(3), s.Condition(clusterstate.ConditionRedundancy))
	}
	// Its process is ended once its data is not needed any more, not before.
	if end := provisionOf(s, clusterstate.End); end == nil || end.Node != "n2" || end.Incarnation != 2 || len(s.Provisions) != 1 {
		t.Errorf("provisions %+v", s.Provisions)
	}
}

// The node that takes a dead one's place dies before it has been filled, a spare or the same
// node with an empty disk: another one is filled from the other replicas.
func TestTheReplacementDiesToo(t *testing.T) {
	for name, begin := range map[string]func(*clusterstate.State) *clusterstate.State{
		"a spare":      func(s *clusterstate.State) *clusterstate.State { return registerNode(t, s, "n6", "z") },
		"a wiped node": func(s *clusterstate.State) *clusterstate.State { return registerNode(t, s, "n2", "again") },
	} {
		t.Run(name, func(t *testing.T) {
			s, cfg := ringOf(t, 5)
			s = begin(s)
			s, _ = play(t, s, cfg, func(o *observed) { lose(2)(o); o.fillings[6] = nil })
			if len(s.Topology.Incoming(6)) == 0 {
				t.Fatal("it takes nobody's place")
			}
			s = registerNode(t, s, "n7", "z")
			s, _ = play(t, s, cfg, func(o *observed) { lose(2, 6)(o); o.fillings[6] = nil })
			counts := s.Topology.SlotCounts(3)
			if s.Active() != nil || s.Topology.Node(2) != nil || s.Topology.Node(6) != nil || counts[7] == 0 || len(counts) != 5 {
				t.Errorf("operations %+v, slots %v", s.Operations, counts)
			}
			for v := range s.Topology.Ring {
				if s.Topology.Ring[v].Moving() >= 0 {
					t.Fatalf("vnode %d: %+v", v, s.Topology.Ring[v].Slots)
				}
			}
		})
	}
}

// settled fails unless every slot is stable and no operation is under way.
func settled(t *testing.T, s *clusterstate.State, did []string) {
	t.Helper()
	moving := slices.IndexFunc(s.Topology.Ring, func(v topology.Vnode) bool { return v.Moving() >= 0 })
	if moving >= 0 || s.Active() != nil {
		t.Errorf("vnode %d is moving, operations %+v, after:\n%s", moving, s.Operations, strings.Join(did, "\n"))
	}
}

// The same while an operation waits for the slot: neither keeps the other from its end.
func TestAReplacementDiesDuringAnOperation(t *testing.T) {
	for name, begin := range map[string]func(*clusterstate.State) *clusterstate.State{
		"a join": func(s *clusterstate.State) *clusterstate.State {
			s = registerNode(t, s, "n6", "z")
			return start(t, s, kindJoin, movesTo(t, s, 1, 2, 3, 4, 5, 6))
		},
		"quorums": func(s *clusterstate.State) *clusterstate.State { return setQuorums(t, s, "all", "one") },
	} {
		t.Run(name, func(t *testing.T) {
			s, cfg := ringOf(t, 5)
			s = begin(s)
			s, _ = next(t, s, cfg, everywhere(s).view())
			s = registerNode(t, s, "n2", "again")
			wiped := s.Topology.Resolve("n2").Incarnation
			s, _ = play(t, s, cfg, func(o *observed) {
				o.dead = []uint64{2}
				for inc := range o.fillings {
					o.fillings[inc] = nil
				}
			})
			if len(s.Topology.Incoming(wiped)) == 0 {
				t.Fatal("the wiped node is given nothing")
			}
			s, did := play(t, s, cfg, func(o *observed) { lose(2, wiped)(o); o.fillings[wiped] = nil })
			settled(t, s, did)
		})
	}
}

// The old node is back, whole, when the new one has died. Its copy is kept while too few
// others are left to fill it from, until people give up what only the new one had.
func TestTheLastCopyIsKept(t *testing.T) {
	s, cfg := ringOf(t, 1)
	s = registerNode(t, s, "n2", "z")
	s, _ = play(t, s, cfg, func(o *observed) { lose(1)(o); o.fillings[2] = nil })
	if len(s.Topology.Incoming(2)) == 0 {
		t.Fatal("no node takes the dead one's place")
	}
	s = registerNode(t, s, "n3", "z")
	unfilled := func(o *observed) { lose(2)(o); o.fillings[2], o.fillings[3] = nil, nil }
	s, _ = play(t, s, cfg, unfilled)
	for v, vnode := range s.Topology.Ring {
		if slot := vnode.Slots[0]; slot.Node != 1 || slot.Incoming == 1 {
			t.Fatalf("vnode %d: %+v", v, slot)
		}
	}
	accept := &topologyv1.Mutation{Kind: &topologyv1.Mutation_AcceptLoss{AcceptLoss: &topologyv1.AcceptLoss{Incarnations: []uint64{2}}}}
	s, _, err := s.Apply(&topologyv1.Command{Mutations: []*topologyv1.Mutation{accept}})
	if err != nil {
		t.Fatal(err)
	}
	s, did := play(t, s, cfg, unfilled)
	for v, vnode := range s.Topology.Ring {
		if slot := vnode.Slots[0]; slot.Node != 1 || slot.Incoming != 3 {
			t.Fatalf("vnode %d: %+v after %q", v, slot, did)
		}
	}
	s, did = play(t, s, cfg, lose(2))
	settled(t, s, did)
}

// A change that needs no dead node is not aborted because living ones are a little behind.
func TestQuorumsChangeWithoutADeadNode(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = setQuorums(t, s, "quorum", "one")
	behind := uint64(0)
	for range 20 {
		o := everywhere(s)
		for _, n := range s.Topology.Nodes {
			o.fillings[n.Incarnation] = filled(s.Topology, n.Incarnation, true)
		}
		lose(2)(&o)
		o.epochs[2] = 1
		if behind != s.Topology.Epoch { // each epoch is new to them at first
			behind = s.Topology.Epoch
			o.epochs[1]--
		}
		s, _ = next(t, s, cfg, o.view())
	}
	if ns := s.Topology.Namespaces[0]; ns.R.String() != "one" || s.Active() != nil {
		t.Errorf("R=%s, operations %+v", ns.R, s.Operations)
	}
}

// A change of N or of quorums that waits for a dead node gives way to its replacement.
func TestANamespaceWaitsForTheDead(t *testing.T) {
	for name, op := range map[string]*topologyv1.Operation{
		"n":       {Kind: clusterstate.KindReplicas, Title: "N", TargetN: 4},
		"quorums": {Kind: clusterstate.KindQuorums, Title: "W and R", TargetWriteQuorum: "all", TargetReadQuorum: "one"},
		"back":    {Kind: clusterstate.KindQuorums, Title: "W and R", TargetWriteQuorum: "quorum", TargetReadQuorum: "quorum"},
	} {
		t.Run(name, func(t *testing.T) {
			s, cfg := ringOf(t, 5)
			if name == "back" {
				s = setQuorums(t, s, "all", "one")
				s, _ = quorumSteps(t, s, cfg, func(s *clusterstate.State) observed {
					o := everywhere(s)
					for _, n := range s.Topology.Nodes {
						o.fillings[n.Incarnation] = leveled(s.Topology)
					}
					return o
				})
				if s.Active() != nil {
					t.Fatal("quorums do not change")
				}
			}
			op.NamespaceId = s.Topology.Namespaces[0].ID
			s, _, err := s.Apply(&topologyv1.Command{Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_StartOperation{StartOperation: &topologyv1.StartOperation{Operation: op}}}}})
			if err != nil {
				t.Fatal(err)
			}
			s, did := play(t, s, cfg, func(o *observed) { o.dead, o.epochs[2] = []uint64{2}, 1 })
			if s.Active() == nil {
				t.Fatalf("it does not wait for a node that is dead for a moment: %q", did)
			}
			s, did = play(t, s, cfg, func(o *observed) { lose(2)(o); o.epochs[2] = 1 })
			happened(t, did, "is aborted: n2 is dead, and has to be replaced first", "n2, #2, has left")
			if s.Active() != nil || s.Topology.Namespaces[0].AlsoN != 0 {
				t.Errorf("%+v, %+v", s.Active(), s.Topology.Namespaces[0])
			}
		})
	}
}

func TestTheOthersTakeOver(t *testing.T) {
	s, cfg := ringOfVnodes(t, 5, 64)
	s, did := play(t, s, cfg, lose(2))
	happened(t, did, "the other nodes take over from n2", "n2, #2, has left")
	if counts := s.Topology.SlotCounts(3); len(counts) != 4 || counts[1] != 48 || len(s.Provisions) != 0 {
		t.Errorf("slots %v, provisions %+v", counts, s.Provisions)
	}
}

// The vnodes with the fewest live replicas are whole again first.
func TestTheMostEndangeredFirst(t *testing.T) {
	s, _ := ringOfVnodes(t, 7, 64)
	dead := []uint64{2, 3}
	o := everywhere(s, dead...)
	o.lost = dead
	cmd := recoverNodes(s, o.view())
	op := cmd.GetMutations()[0].GetStartOperation().GetOperation()
	live := s.Topology.LiveReplicas(3, o.view().healthy)
	before, worst := 0, 0
	for _, m := range op.GetMoves() {
		if live[m.GetVnode()] < before {
			t.Fatalf("vnode %d with %d live replicas comes after one with %d", m.GetVnode(), live[m.GetVnode()], before)
		}
		before = live[m.GetVnode()]
		if before == 1 {
			worst++
		}
	}
	if worst == 0 || !slices.Equal(op.GetRemove(), dead) {
		t.Errorf("%d moves of vnodes with one replica, %v leave", worst, op.GetRemove())
	}
}

func TestTheProvisionerIsAskedForANode(t *testing.T) {
	s, cfg := ringOf(t, 3)
	world := func(o *observed) { lose(2)(o); o.provisions, o.now = true, time.Hour }
	s, did := play(t, s, cfg, world)
	happened(t, did, "a node is to be launched in zone z: in the place of n2, which is dead")
	launch := provisionOf(s, clusterstate.Launch)
	if launch == nil || launch.Replaces != 2 || launch.State != clusterstate.Wanted || len(s.Provisions) != 1 {
		t.Fatalf("provisions %+v", s.Provisions)
	}
	s = registerNode(t, s, launch.Node, "z")
	s, did = play(t, s, cfg, func(o *observed) { world(o); o.unknown = []uint64{4} })
	if happened(t, did, launch.Node+" has registered"); len(s.Provisions) != 1 {
		t.Fatalf("another is asked for before this one is known to be healthy: %+v", s.Provisions)
	}
	s, did = play(t, s, cfg, world)
	happened(t, did, launch.Node+" takes the place of n2", "n2, #2, has left")
	if end := provisionOf(s, clusterstate.End); end == nil || end.Incarnation != 2 || len(s.Provisions) != 2 {
		t.Errorf("provisions %+v", s.Provisions)
	}
}

// What is being launched for more load takes the place of a node that dies meanwhile.
func TestALaunchForLoadIsWaitedFor(t *testing.T) {
	s, cfg := ringOf(t, 3)
	launch := askProvision(clusterstate.Provision{Kind: clusterstate.Launch, Zone: "z"})
	s, _, err := s.Apply(&topologyv1.Command{Mutations: []*topologyv1.Mutation{launch}})
	if err != nil {
		t.Fatal(err)
	}
	launched := provisionOf(s, clusterstate.Launch).Node
	world := func(o *observed) { lose(2)(o); o.provisions, o.now = true, time.Second }
	if s, _ = play(t, s, cfg, world); len(s.Provisions) != 1 {
		t.Fatalf("while a node is on its way, another is asked for: %+v", s.Provisions)
	}
	s = registerNode(t, s, launched, "z")
	s, did := play(t, s, cfg, world)
	happened(t, did, launched+" takes the place of n2")
	if len(s.Provisions) != 2 {
		t.Errorf("provisions %+v", s.Provisions)
	}
}

// A launched node that dies before it has slots is cleared away. One that people started is
// left to them.
func TestADeadSpareThatWasLaunchedLeaves(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = setSettings(t, s, func(set *topology.Settings) { set.Join = topology.JoinManual })
	launch := askProvision(clusterstate.Provision{Kind: clusterstate.Launch, Zone: "z"})
	s, _, err := s.Apply(&topologyv1.Command{Mutations: []*topologyv1.Mutation{launch}})
	if err != nil {
		t.Fatal(err)
	}
	name := provisionOf(s, clusterstate.Launch).Node
	s = registerNode(t, s, name, "z")
	s = registerNode(t, s, "theirs", "z")
	s, did := play(t, s, cfg, func(o *observed) { o.provisions = true })
	happened(t, did, name+" has registered")
	s, did = play(t, s, cfg, func(o *observed) { lose(4)(o); o.provisions, o.now = true, time.Hour })
	happened(t, did, name+", without slots, is dead and leaves", name+", #4, has left")
	if p := provisionOf(s, clusterstate.End); p.Node != name || p.Incarnation != 4 {
		t.Errorf("ended is %+v", p)
	}
	if _, did = play(t, s, cfg, func(o *observed) { lose(5)(o); o.provisions, o.now = true, 2*time.Hour }); len(did) != 0 {
		t.Errorf("of a node that nobody launched: %q", did)
	}
}

// While a node is launched in the place of a dead one, people move the slots of that
// elsewhere. It leaves all the same.
func TestADeadNodeThatWasReplacedLeaves(t *testing.T) {
	s, cfg := ringOf(t, 3)
	world := func(o *observed) { lose(2)(o); o.provisions, o.now = true, time.Hour }
	s, _ = play(t, s, cfg, world)
	s = registerNode(t, s, provisionOf(s, clusterstate.Launch).Node, "z")
	s, _ = play(t, s, cfg, func(o *observed) { world(o); o.unknown = []uint64{4} })
	theirs := clusterstate.Operation{Kind: "apply", Title: "theirs", Moves: placement.Moves(placement.Of(s.Topology), placement.Substitute(placement.Of(s.Topology), 2, 4))}
	s = mustApply(t, s, startOperation(s, theirs, "operation", "", "theirs"), 0)
	s, did := play(t, s, cfg, world)
	happened(t, did, "n2, without slots, is dead and leaves", "n2, #2, has left")
	if end := provisionOf(s, clusterstate.End); end == nil || end.Incarnation != 2 {
		t.Errorf("provisions %+v", s.Provisions)
	}
}

// Slots that have begun to go to another node get there, though the recovery is aborted. The
// dead node, which has none left, leaves all the same.
func TestADeadNodeLeavesAfterAnAbortedRecovery(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = registerNode(t, s, "n4", "z")
	for _, step := range []func(*clusterstate.State, view) *topologyv1.Command{recoverNodes, beginMoves} {
		o := everywhere(s, 2)
		o.lost = []uint64{2}
		s = mustApply(t, s, step(s, o.view()), 0)
	}
	abort := &topologyv1.SteerOperation{Id: s.Active().ID, State: topologyv1.Operation_STATE_ABORTING}
	s = mustApply(t, s, &topologyv1.Command{
		Change: &topologyv1.Change{Subject: "operation"}, Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_SteerOperation{SteerOperation: abort}}},
	}, 0)
	s, did := play(t, s, cfg, lose(2))
	happened(t, did, "operation 1 is aborted", "n2, without slots, is dead and leaves", "n2, #2, has left")
	if s.Topology.Node(2) != nil {
		t.Error("the dead node is still there")
	}
}

// A node that was launched in the place of one that came back is one of many by then. When
// the other one dies again, another is launched.
func TestANodeThatWasLaunchedInVainServes(t *testing.T) {
	s, cfg := ringOf(t, 4)
	s = setSettings(t, s, func(set *topology.Settings) { set.Join = topology.JoinAuto })
	dead := func(o *observed) { lose(2)(o); o.provisions, o.now = true, time.Hour }
	s, _ = play(t, s, cfg, dead)
	name := provisionOf(s, clusterstate.Launch).Node
	s = registerNode(t, s, name, "z")
	s, did := play(t, s, cfg, func(o *observed) { o.provisions, o.now = true, time.Hour })
	happened(t, did, name+" joins")
	s, did = play(t, s, cfg, dead)
	happened(t, did, "a node is to be launched in zone z: in the place of n2, which is dead")
	if n := len(s.Provisions); n != 2 || s.Provisions[1].State != clusterstate.Wanted {
		t.Errorf("provisions %+v", s.Provisions)
	}
}

// A launch that comes to nothing is cleared away, and tried again later; where the other
// nodes can take over, they do instead.
func TestALaunchInVain(t *testing.T) {
	for _, nodes := range []int{3, 4} {
		s, cfg := ringOf(t, nodes)
		at := func(now time.Duration) func(*observed) {
			return func(o *observed) { lose(2)(o); o.provisions, o.now = true, now }
		}
		s, _ = play(t, s, cfg, at(time.Hour))
		name := provisionOf(s, clusterstate.Launch).Node
		s, did := play(t, s, cfg, at(time.Hour+61*time.Second))
		happened(t, did, name+" did not register within 1m0s")
		if end := provisionOf(s, clusterstate.End); end == nil || end.Node != name || end.Incarnation != 0 {
			t.Fatalf("%d nodes: what was launched in vain is not ended: %+v", nodes, s.Provisions)
		}
		if nodes == 4 {
			happened(t, did, "did not register", "the other nodes take over from n2", "n2, #2, has left")
			continue
		}
		if why := s.Condition(clusterstate.ConditionRecovery); !strings.Contains(why, "there is no node to replace it") {
			t.Errorf("nothing says what it waits for, but %q", why)
		}
		s, did = play(t, s, cfg, at(time.Hour+3*time.Minute))
		happened(t, did, "a node is to be launched")
		if n := len(s.Provisions); n != 3 {
			t.Errorf("%d provisions after another launch: %+v", n, s.Provisions)
		}
	}
}

func TestNothingIsReplacedWhileManyAreSuspect(t *testing.T) {
	s, cfg := ringOf(t, 5)
	s = registerNode(t, s, "n6", "z")
	s, did := play(t, s, cfg, func(o *observed) { lose(2, 3)(o); o.provisions = true })
	if why := s.Condition(clusterstate.ConditionFrozen); len(did) != 0 || !strings.Contains(why, "2 of 5 nodes are unhealthy (n2, n3)") || !strings.Contains(why, "while more than 1 are") {
		t.Fatalf("%q, %q", did, why)
	}
	// One is well again. The other may be about to be, and is given the whole time.
	after := s.Topology.Settings.ReplaceAfter
	at := func(now time.Duration, lost ...uint64) func(*observed) {
		return func(o *observed) { lose(lost...)(o); o.provisions, o.now = true, time.Hour+now }
	}
	s, did = play(t, s, cfg, at(0, 2))
	if why := s.Condition(clusterstate.ConditionFrozen); why != "" || len(did) != 0 || !strings.Contains(s.Condition(clusterstate.ConditionThaw), "have another 10m0s") {
		t.Fatalf("%q, frozen %q, thaw %q", did, why, s.Condition(clusterstate.ConditionThaw))
	}
	if s, did = play(t, s, cfg, at(after-time.Second, 2)); len(did) != 0 {
		t.Fatalf("before its time is over: %q", did)
	}
	if well, did := play(t, s, cfg, at(after-time.Second)); len(did) != 0 || len(well.Conditions) != 0 {
		t.Errorf("all are well again: %q, %+v", did, well.Conditions)
	}
	again, did := play(t, s, cfg, at(after-time.Second, 2, 3))
	if again.Condition(clusterstate.ConditionFrozen) == "" || again.Condition(clusterstate.ConditionThaw) != "" || len(did) != 0 {
		t.Errorf("many are unhealthy again: %q, %+v", did, again.Conditions)
	}
	if again, did = play(t, again, cfg, at(2*after-2*time.Second, 2)); len(did) != 0 || again.Condition(clusterstate.ConditionThaw) == "" {
		t.Errorf("after the second time: %q, %+v", did, again.Conditions)
	}
	s, did = play(t, s, cfg, at(after, 2))
	happened(t, did, "n6 takes the place of n2")
	if len(s.Conditions) != 0 {
		t.Errorf("conditions in the end: %+v", s.Conditions)
	}
}

// A new leader that has not looked at all nodes yet takes nothing for over.
func TestANewLeaderKeepsConditions(t *testing.T) {
	s, cfg := ringOf(t, 5)
	s, _ = play(t, s, cfg, lose(2, 3))
	s, did := play(t, s, cfg, func(o *observed) { lose(2)(o); o.unknown = []uint64{3, 4} })
	if len(did) != 0 {
		t.Errorf("it does not know yet how many are suspect, and does %q", did)
	}
	if s.Condition(clusterstate.ConditionFrozen) == "" || s.Condition(clusterstate.ConditionRedundancy) == "" {
		t.Errorf("conditions %+v", s.Conditions)
	}
}

func TestTheNodeComesBackInTheMiddle(t *testing.T) {
	s, cfg := ringOf(t, 3)
	s = registerNode(t, s, "n4", "z")
	o := everywhere(s)
	lose(2)(&o)
	s, what := next(t, s, cfg, o.view())
	if !strings.Contains(what, "n4 takes the place of n2") {
		t.Fatal(what)
	}
	s, what = next(t, s, cfg, o.view()) // moves begin, and cannot be taken back
	s, did := play(t, s, cfg, func(*observed) {})
	happened(t, did, "is aborted: the node that was considered dead or slow works again")
	if s.Active() != nil || s.Topology.Node(2) == nil || len(s.Provisions) != 0 {
		t.Errorf("after %q and %q: %+v", what, did, s.Operations)
	}
	for v := range s.Topology.Ring {
		if s.Topology.Ring[v].Moving() >= 0 {
			t.Fatalf("vnode %d is still in transition", v)
		}
	}
}

func TestAnOperationToADeadNodeIsAborted(t *testing.T) {
	s, cfg, moves := four(t)
	s = start(t, s, "apply", moves)
	s, _ = next(t, s, cfg, alive(s))
	s, did := play(t, s, cfg, lose(4))
	happened(t, did, "is aborted: n4 is dead, and slots were to move to it", "operation 1 is aborted")
	if s.Active() != nil || s.Topology.SlotCounts(3)[4] != 0 {
		t.Errorf("%+v, slots %v", s.Active(), s.Topology.SlotCounts(3))
	}
}

func TestSparesJoin(t *testing.T) {
	s, cfg := ringOfVnodes(t, 3, 64)
	s = registerNode(t, s, "n4", "z")
	quiet := func(*observed) {}
	if _, did := play(t, s, cfg, quiet); len(did) != 0 {
		t.Fatalf("with manual joins: %q", did)
	}
	s = setSettings(t, s, func(set *topology.Settings) { set.Join = topology.JoinAuto })
	s, did := play(t, s, cfg, quiet)
	happened(t, did, "n4 joins (48 moves)")
	if s.Topology.SlotCounts(3)[4] != 48 {
		t.Errorf("slots %v", s.Topology.SlotCounts(3))
	}
	// People drained it: they say when it is to have slots again.
	s = start(t, s, "drain", movesTo(t, s, 1, 2, 3))
	s, did = play(t, s, cfg, quiet)
	if slices.ContainsFunc(did, func(what string) bool { return strings.Contains(what, "join") }) || s.Topology.SlotCounts(3)[4] != 0 {
		t.Errorf("a drained node joins: %q", did)
	}
	// Several that are launched join together.
	world := func(o *observed) { o.provisions, o.now = true, time.Hour }
	for range 2 {
		s = mustApply(t, s, askLaunch(s, clusterstate.Provision{Zone: "z", Why: "test", AtMillis: time.Hour.Milliseconds()}, "capacity"), time.Hour)
	}
	s = registerNode(t, s, "node1", "z")
	s, did = play(t, s, cfg, world)
	happened(t, did, "node1 has registered")
	if len(did) != 1 {
		t.Errorf("one of two that are launched: %q", did)
	}
	s = registerNode(t, s, "node2", "z")
	s, did = play(t, s, cfg, world)
	happened(t, did, "node1, node2 join (")
	if counts := s.Topology.SlotCounts(3); len(counts) != 5 {
		t.Errorf("slots %v", counts)
	}
}

func mustApply(t *testing.T, s *clusterstate.State, cmd *topologyv1.Command, at time.Duration) *clusterstate.State {
	t.Helper()
	cmd.Change.AtMs = uint64(at.Milliseconds())
	s, _, err := s.Apply(cmd)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func setSettings(t *testing.T, s *clusterstate.State, change func(*topology.Settings)) *clusterstate.State {
	t.Helper()
	set := s.Topology.Settings
	change(&set)
	return mustApply(t, s, &topologyv1.Command{Change: &topologyv1.Change{}, Mutations: []*topologyv1.Mutation{{Kind: &topologyv1.Mutation_SetSettings{
		SetSettings: &topologyv1.SetSettings{Settings: set.Proto()},
	}}}}, 0)
}
