package placement_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// ringOf returns a ring of so many vnodes on a node in each of some zones, with N=3.
func ringOf(t *testing.T, vnodes int, zones ...string) *topology.Topology {
	t.Helper()
	top := &topology.Topology{Epoch: 7, Vnodes: uint32(vnodes), Namespaces: []topology.Namespace{{ID: 1, Name: "default", N: 3}}}
	register(top, zones...)
	a, err := placement.Widen(nil, vnodes, nodes(zones...), 3)
	if err != nil {
		t.Fatal(err)
	}
	for _, slots := range a {
		var v topology.Vnode
		for _, n := range slots {
			v.Slots = append(v.Slots, topology.Slot{Node: n, Phase: topology.Stable})
		}
		top.Ring = append(top.Ring, v)
	}
	return top
}

// register adds nodes, which are spares, in some zones.
func register(top *topology.Topology, zones ...string) {
	for _, z := range zones {
		n := len(top.Nodes) + 1
		top.Nodes = append(top.Nodes, topology.Node{Incarnation: uint64(n), Name: fmt.Sprint("node", n), Zone: z, Role: topology.Data})
	}
}

func plan(t *testing.T, top *topology.Topology, c placement.Change, held placement.Holdings) *placement.Plan {
	t.Helper()
	p, err := c.Plan(top, held)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPlan(t *testing.T) {
	const even, split, replace = placement.StrategyEven, placement.StrategySplit, placement.StrategyReplace
	one := []string{"z", "z", "z"}
	for _, tc := range []struct {
		name   string
		zones  []string
		spares int
		change placement.Change
		want   string // each node's slots in the end
		moves  int
		forced string
	}{
		{"even", one, 0, placement.Change{Strategy: even, More: 1}, "node1:192 node2:192 node3:192 new1:192", 192, ""},
		{"split", one, 0, placement.Change{Strategy: split, More: 1}, "node1:256 node2:128 node3:256 new1:128", 128, ""},
		{"three by split", one, 0, placement.Change{Strategy: split, More: 3}, "node1:128 node2:128 node3:128 new1:128 new2:128 new3:128", 384, ""},
		{"a zone of its own", []string{"a", "b", "c"}, 0, placement.Change{Strategy: even, More: 1, Zone: "d"}, "node1:192 node2:192 node3:192 new1:192", 192, ""},
		{"the zone with the fewest", []string{"a", "b", "c"}, 0, placement.Change{Strategy: even, More: 1}, "node1:128 node2:256 node3:256 new1:128", 128, "b c"},
		{"the zone of a node that leaves", []string{"a", "b", "c"}, 0, placement.Change{Strategy: even, More: 1, Remove: []uint64{2}}, "node1:256 node2:0 node3:256 new1:256", 256, ""},
		{"spares first", one, 1, placement.Change{Strategy: even, More: 2}, "node1:154 node2:154 node3:154 node4:153 new1:153", 306, ""},
		{"a spare by name", one, 2, placement.Change{Strategy: even, Add: []uint64{5}}, "node1:192 node2:192 node3:192 node5:192", 192, ""},
		{"one for another", one, 1, placement.Change{Strategy: even, Add: []uint64{4}, Remove: []uint64{2}}, "node1:256 node2:0 node3:256 node4:256", 256, ""},
		{"replace", one, 1, placement.Change{Strategy: replace, Add: []uint64{4}, Remove: []uint64{2}}, "node1:256 node2:0 node3:256 node4:256", 256, ""},
		{"a spare leaves", one, 1, placement.Change{Strategy: even, Remove: []uint64{4}, Leave: true}, "node1:256 node2:256 node3:256", 0, ""},
		{"nothing", one, 1, placement.Change{Strategy: even}, "node1:256 node2:256 node3:256", 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			top := ringOf(t, 256, tc.zones...)
			register(top, slices.Repeat([]string{"z"}, tc.spares)...)
			p := plan(t, top, tc.change, nil)
			var got []string
			for _, n := range p.Nodes {
				got = append(got, fmt.Sprint(n.Name, ":", n.After))
			}
			if strings.Join(got, " ") != tc.want {
				t.Errorf("slots %v, want %s", got, tc.want)
			}
			slices.Sort(p.Forced)
			if len(p.Moves) != tc.moves || strings.Join(p.Forced, " ") != tc.forced {
				t.Errorf("%d moves, forced %v", len(p.Moves), p.Forced)
			}
		})
	}
}

func TestPlanRefuses(t *testing.T) {
	top := ringOf(t, 16, "z", "z", "z")
	register(top, "z")
	for want, c := range map[string]placement.Change{
		"node4 has no slots":         {Strategy: placement.StrategyEven, Remove: []uint64{4}},
		"node2 has slots already":    {Strategy: placement.StrategyEven, Add: []uint64{2}},
		"and there are 2":            {Strategy: placement.StrategyEven, Remove: []uint64{1}},
		"node4 has no slots: there ": {Strategy: placement.StrategyReplace, Remove: []uint64{4}, Add: []uint64{4}, Leave: true},
	} {
		if _, err := c.Plan(top, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", c, err, want)
		}
	}
}

// While a new directory takes the place of a node's, what that node had is the new one's: nothing
// is planned to go to the old one.
func TestPlanWhileANodeIsRefilled(t *testing.T) {
	top := ringOf(t, 256, "z", "z", "z", "z")
	top.Nodes = append(top.Nodes, topology.Node{Incarnation: 5, Name: "node2", Zone: "z", Role: topology.Data})
	for i := range top.Ring {
		for j := range top.Ring[i].Slots {
			if s := &top.Ring[i].Slots[j]; s.Node == 2 && i%2 == 0 {
				s.Node = 5
			}
		}
	}
	for _, strategy := range []string{placement.StrategyEven, placement.StrategySplit} {
		for _, m := range plan(t, top, placement.Change{Strategy: strategy, Remove: []uint64{4}}, nil).Moves {
			if m.To == 2 {
				t.Fatalf("%s moves a slot to the old directory: %+v", strategy, m)
			}
		}
	}
}

// A node that a vnode names for another slot leaves that one before it takes a new one: else the
// control plane would refuse the plan.
func TestPlanOrdersMovesOfAVnode(t *testing.T) {
	top := ringOf(t, 256, "a", "b", "c", "a")
	for v := range top.Ring {
		top.Ring[v].Slots = nil
		for s := range 4 {
			top.Ring[v].Slots = append(top.Ring[v].Slots, topology.Slot{Node: uint64((v+s)%4 + 1), Phase: topology.Stable})
		}
	}
	within := 0 // moves between the slots of a vnode
	for _, m := range plan(t, top, placement.Change{Strategy: placement.StrategyEven, More: 1, Zone: "b"}, nil).Moves {
		slots := top.Ring[m.Vnode].Slots
		if slices.ContainsFunc(slots, func(s topology.Slot) bool { return s.Node == m.To }) {
			t.Errorf("vnode %d: slot %d goes to #%d, which has another one of %v", m.Vnode, m.Slot, m.To, slots)
		}
		if slots[m.Slot].Node != m.From {
			t.Errorf("vnode %d: slot %d is not at #%d", m.Vnode, m.Slot, m.From)
		}
		if m.To <= 4 {
			within++
		}
		slots[m.Slot].Node = m.To
	}
	if within == 0 {
		t.Error("no node changes slots within a vnode: this tests nothing")
	}
}

// Two nodes change places: their zones have shared replicas until a plan moves little more than
// those.
func TestPlanAfterNodesChangedZones(t *testing.T) {
	top := ringOf(t, 256, "a", "b", "c", "a", "b", "c")
	crowded := func() int { return placement.Crowded(placement.Of(top), placement.Members(top), 3) }
	if n := crowded(); n != 0 {
		t.Fatalf("at first %d vnodes share a zone", n)
	}
	top.Nodes[0].Zone, top.Nodes[1].Zone = "b", "a"
	shared := crowded()
	p := plan(t, top, placement.Change{Strategy: placement.StrategyEven}, nil)
	if want := (placement.Crowding{N: 3, Before: shared, Zones: 3}); shared == 0 || p.Crowded[0] != want {
		t.Errorf("crowded %+v, want %+v", p.Crowded, want)
	}
	if n := len(p.Moves); n < shared || n > shared+shared/8 || p.After.MaxOverMean > 1.01 {
		t.Errorf("%d moves where %d vnodes share a zone, max/mean %.2f", n, shared, p.After.MaxOverMean)
	}
	for _, m := range p.Moves {
		top.Ring[m.Vnode].Slots[m.Slot].Node = m.To
	}
	if n := crowded(); n != 0 {
		t.Errorf("in the end %d vnodes share a zone", n)
	}
	top.Nodes[2].Zone, top.Nodes[5].Zone = "a", "b"
	if n := crowded(); n != 0 {
		t.Errorf("with two zones %d vnodes have their replicas in fewer", n)
	}
}

// holdings says what vnodes hold of each namespace.
func holdings(top *topology.Topology, bytes ...func(vnode int) uint64) placement.Holdings {
	h := placement.NewHoldings(top)
	for i, of := range bytes {
		for v := range top.Ring {
			h.Add(top, []*adminv1.VnodeUse{{NamespaceId: top.Namespaces[i].ID, Vnode: uint32(v), Bytes: of(v)}})
		}
	}
	return h
}

// Bytes are those of what is copied, the time that of the busiest node.
func TestPlanCost(t *testing.T) {
	top := ringOf(t, 256, "a", "b", "c", "a")
	top.Namespaces = append(top.Namespaces, topology.Namespace{ID: 2, Name: "one", N: 1})
	held := holdings(top, func(int) uint64 { return 1 << 20 }, func(int) uint64 { return 64 << 20 })
	p := plan(t, top, placement.Change{Strategy: placement.StrategyEven, Remove: []uint64{2}}, held)
	want, in, touched := uint64(0), map[uint64]uint64{}, map[uint64]int{}
	for _, m := range p.Moves {
		size := uint64(1 << 20)
		if m.Slot == 0 {
			size += 64 << 20
		}
		want += size
		in[m.To] += size
		touched[m.To]++
		touched[m.From]++
	}
	if p.Bytes == nil || *p.Bytes != want {
		t.Errorf("bytes %v, want %d", p.Bytes, want)
	}
	most := time.Duration(0)
	for n, moves := range touched {
		most = max(most, time.Duration(in[n]/(64<<20))*time.Second, time.Duration((moves+clusterstate.MovesPerNode-1)/clusterstate.MovesPerNode)*2*time.Second)
	}
	if p.Takes < most || p.Takes > most+time.Second {
		t.Errorf("it takes %s, want %s", p.Takes, most)
	}
	if want := (placement.Crowding{N: 3, After: 256, Zones: 2}); p.Crowded[1] != want {
		t.Errorf("crowded %+v, want %+v", p.Crowded, want)
	}
}

func TestPlanWeighted(t *testing.T) {
	top := ringOf(t, 256, "z", "z", "z", "z")
	held := holdings(top, func(v int) uint64 {
		if slices.ContainsFunc(top.Ring[v].Slots, func(s topology.Slot) bool { return s.Node == 1 }) {
			return 3<<20 + uint64(v)<<10
		}
		return 1<<20 + uint64(v)<<10
	})
	p := plan(t, top, placement.Change{Strategy: placement.StrategyWeighted}, held)
	if p.Data.Before.MaxOverMean < 1.1 || p.Data.After.MaxOverMean > 1.01 || p.Data.After.Deviation > p.Data.Before.Deviation/10 {
		t.Errorf("data %+v", p.Data)
	}
	sum := uint64(0)
	for _, n := range p.Nodes {
		sum += *n.BytesAfter
	}
	if sum != p.Data.Bytes || *p.Bytes == 0 || *p.Bytes > p.Data.Bytes/10 {
		t.Errorf("%d bytes in all, nodes have %d, %d would move", p.Data.Bytes, sum, *p.Bytes)
	}
	stages := p.Stages()
	if last := stages[len(stages)-1]; last.MaxOverMean != p.After.MaxOverMean || *last.DataMaxOverMean != p.Data.After.MaxOverMean {
		t.Errorf("the last stage ends with %+v", last)
	}
	if p := plan(t, top, placement.Change{Strategy: placement.StrategyEven}, held); len(p.Moves) != 0 {
		t.Errorf("even: %d moves", len(p.Moves))
	}
}

func TestGoldenPlans(t *testing.T) {
	top := ringOf(t, 8, "a", "b", "c", "a")
	register(top, "b")
	held := holdings(top, func(v int) uint64 { return uint64(v) << 20 })
	var b strings.Builder
	write := func(title string, p *placement.Plan) {
		fmt.Fprintf(&b, "%s: %d MiB in %s, max/mean %.2f, then %.2f, crowded %+v\n", title, *p.Bytes>>20, p.Takes, p.Before.MaxOverMean, p.After.MaxOverMean, p.Crowded)
		for _, n := range p.Nodes {
			fmt.Fprintf(&b, "  %s in %s: %d slots, then %d; receives %d with %d MiB\n", n.Name, n.Zone, n.Before, n.After, n.Receives, n.ReceivesBytes>>20)
		}
		for i, m := range p.Moves {
			fmt.Fprintf(&b, "  %d. vnode %d slot %d: #%d to #%d\n", i+1, m.Vnode, m.Slot, m.From, m.To)
		}
	}
	write("add two by even", plan(t, top, placement.Change{Strategy: placement.StrategyEven, More: 2}, held))
	write("add one by split", plan(t, top, placement.Change{Strategy: placement.StrategySplit, More: 1}, held))
	write("remove one by weighted", plan(t, top, placement.Change{Strategy: placement.StrategyWeighted, Remove: []uint64{1}}, held))
	p, err := placement.PlanReplicas(top, &top.Namespaces[0], 4, held)
	if err != nil {
		t.Fatal(err)
	}
	write("N from 3 to 4", p)
	checkGolden(t, "plans.txt", b.String())
}

// Plans for a thousand nodes with 65,536 vnodes take seconds.
func TestPlanScales(t *testing.T) {
	slow.Test(t) // plans 196,608 slots
	var zones []string
	for i := range 1000 {
		zones = append(zones, string(rune('a'+i%5)))
	}
	top := ringOf(t, 1<<16, zones...)
	held := holdings(top, func(int) uint64 { return 1 << 20 })
	for _, tc := range []struct {
		change placement.Change
		moves  int // 0: any
	}{
		{placement.Change{Strategy: placement.StrategyEven, More: 1}, 196},
		{placement.Change{Strategy: placement.StrategySplit, More: 1}, 98},
		{placement.Change{Strategy: placement.StrategyEven, More: 100, Remove: []uint64{7}}, 0},
	} {
		began := time.Now()
		p := plan(t, top, tc.change, held)
		t.Logf("%+v: %d moves planned in %s", tc.change, len(p.Moves), time.Since(began))
		if tc.moves != 0 && len(p.Moves) != tc.moves {
			t.Errorf("%d moves, want %d", len(p.Moves), tc.moves)
		}
	}
	began := time.Now()
	if _, err := placement.PlanReplicas(top, &top.Namespaces[0], 5, held); err != nil {
		t.Fatal(err)
	}
	t.Logf("N from 3 to 5: planned in %s", time.Since(began))
}

// The default plan puts the zones right without scattering the copysets, and converts no ring that has none.
func TestADefaultPlanKeepsTheCopysets(t *testing.T) {
	byDefault := placement.Change{Strategy: placement.StrategyCopysets, OnlyKeepsSets: true}
	top := ringOf(t, 256, "a", "b", "c", "a", "b", "c", "a", "b", "c")
	if moves := plan(t, top, byDefault, nil).Moves; len(moves) > 0 {
		t.Errorf("%d moves for a ring that is even", len(moves))
	}
	for _, m := range plan(t, top, placement.Change{Strategy: placement.StrategyCopysets}, nil).Moves {
		top.Ring[m.Vnode].Slots[m.Slot].Node = m.To
	}
	top.Nodes[0].Zone, top.Nodes[1].Zone, top.Nodes[5].Zone, top.Nodes[6].Zone = "b", "c", "a", "a"
	top.Nodes[3].Zone, top.Nodes[4].Zone = "b", "a"
	p, even := plan(t, top, byDefault, nil), plan(t, top, placement.Change{Strategy: placement.StrategyEven}, nil)
	if after := p.SharingAfter[0]; len(p.Moves) == 0 || after.Pairs > p.SharingBefore[0].Pairs || after.Pairs >= even.SharingAfter[0].Pairs {
		t.Errorf("%d moves lead from %+v to %+v, and even to %+v", len(p.Moves), p.SharingBefore, after, even.SharingAfter)
	}
}
