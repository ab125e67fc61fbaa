package ring

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/placement"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// ringOf returns a ring of 256 vnodes on a node in each of some zones, with N=3.
func ringOf(t *testing.T, zones ...string) *topology.Topology {
	t.Helper()
	const vnodes = 256
	top := &topology.Topology{Epoch: 7, Vnodes: uint32(vnodes), Namespaces: []topology.Namespace{{ID: 1, Name: "default", N: 3}}}
	var nodes []placement.Node
	for i, z := range zones {
		top.Nodes = append(top.Nodes, topology.Node{Incarnation: uint64(i + 1), Name: fmt.Sprint("node", i+1), Zone: z, Role: topology.Data})
		nodes = append(nodes, placement.Node{ID: uint64(i + 1), Zone: z})
	}
	a, err := placement.Widen(nil, vnodes, nodes, 3)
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

// holdsOf says what the nodes of a ring hold: so many bytes in each vnode.
func holdsOf(top *topology.Topology, bytes func(vnode int) uint64) ringUse {
	out := ringUse{}
	for v := range top.Ring {
		for _, s := range top.Ring[v].Slots {
			if out[s.Node] == nil {
				out[s.Node] = &nodeUse{incarnation: s.Node}
			}
			out[s.Node].vnodes = append(out[s.Node].vnodes, &adminv1.VnodeUse{NamespaceId: 1, Vnode: uint32(v), Bytes: bytes(v)})
		}
	}
	return out
}

// setDisks gives each node a disk with 1 MiB for each of its vnodes. One node has some bytes free, and the others have plenty.
func setDisks(holds ringUse, node, availableBytes uint64) {
	for _, use := range holds {
		use.status = &adminv1.NodeStatus{DiskUsedBytes: uint64(len(use.vnodes)) << 20, DiskAvailableBytes: 1 << 40, DiskReserveBytes: 20 << 20}
	}
	holds[node].status.DiskAvailableBytes = availableBytes
}

// Stages fit on a screen, and every slot that moves is in one of them once.
func TestPlanStages(t *testing.T) {
	top := ringOf(t, "z", "z", "z")
	for _, r := range []planRequest{{add: "1", strategy: "even", steps: true}, {add: "3", strategy: "even", steps: true}} {
		d, err := planRing(top, r, nil)
		if err != nil {
			t.Fatal(err)
		}
		moves := 0
		for i, s := range d.Stages {
			moves += s.Moves
			if s.Stage != i+1 || s.Bytes != nil || s.MaxOverMean < 1 || s.Moves == 0 {
				t.Errorf("stage %+v", s)
			}
		}
		if most := clusterstate.MovesPerNode; moves != len(d.Moves) || len(d.Stages) < 192/most/2 || d.Stages[0].Moves < most {
			t.Errorf("--add %s: %d moves in %d stages", r.add, moves, len(d.Stages))
		}
		var b strings.Builder
		d.writeStages(&b)
		if lines := strings.Count(b.String(), "\n"); lines > stageLines+5 {
			t.Errorf("%d lines", lines)
		}
		for _, want := range map[string][]string{"1": {"\n6 ", "a vnode has one move\n"}, "3": {"\n5 ", "a vnode has up to 2 moves, one after the other"}}[r.add] {
			if !strings.Contains(b.String(), want) {
				t.Errorf("--add %s: no %q in %s", r.add, want, b.String())
			}
		}
	}
	many := &planDoc{Stages: make([]placement.Stage, 41)}
	for i := range many.Stages {
		many.Stages[i].Stage = i + 1
	}
	var b strings.Builder
	many.writeStages(&b)
	if !strings.Contains(b.String(), "\n1-3 ") || !strings.Contains(b.String(), "\n40-41 ") {
		t.Errorf("many stages: %s", b.String())
	}
	d, err := planRing(top, planRequest{add: "1", strategy: "even"}, nil)
	if err != nil || d.Stages != nil {
		t.Errorf("without --steps: %v, %v", d.Stages, err)
	}
}

// What zones force is named for each N in use, and also when nothing would move.
func TestPlanNamesForcedZones(t *testing.T) {
	top := ringOf(t, "a", "b", "c", "a")
	d, err := planRing(top, planRequest{strategy: "even"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	var b strings.Builder
	d.write(&b)
	if len(d.Moves) != 0 || !strings.Contains(b.String(), "nothing would move") || !strings.Contains(b.String(), "the nodes of zones b and c cannot have the same share as the others") {
		t.Errorf("%s", b.String())
	}
	// Of four zones, three replicas leave a choice; four do not.
	top = ringOf(t, "a", "a", "b", "c", "d")
	if d, err = planRing(top, planRequest{strategy: "even"}, nil); err != nil || len(d.Forced) != 1 || d.Forced[0] != "a" {
		t.Errorf("N=3: forced %v, %v", d.Forced, err)
	}
}

// What a plan makes worse is said.
func TestPlanViolations(t *testing.T) {
	for _, tc := range []struct {
		name   string
		zones  []string
		remove string
		change func(holds ringUse)
		want   []string
	}{
		{"none", []string{"a", "b", "c", "c"}, "node4", nil, nil},
		{"a zone less", []string{"a", "b", "c", "a"}, "node3", nil,
			[]string{"namespace default, N=3: two replicas would share a zone in 256 of 256 vnodes, now in 0: there would be nodes with slots in 2 zones"}},
		{"as few zones as now", []string{"a", "b", "a", "b"}, "node4", nil, nil},
		{"nobody cares for zones", []string{"z", "z", "z", "z"}, "node4", nil, nil},
		{"no room", []string{"z", "z", "z", "z"}, "node4", func(holds ringUse) { setDisks(holds, 2, 90<<20) },
			[]string{"not enough disk space: node2 would receive about 64 MiB, and has disk space for 46 MiB"}},
		{"room", []string{"z", "z", "z", "z"}, "node4", func(holds ringUse) { setDisks(holds, 2, 1<<40) }, nil},
		{"silent", []string{"z", "z", "z", "z"}, "node4", func(holds ringUse) { delete(holds, 1) },
			[]string{"node1 does not answer: what moves there waits until it does"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			top := ringOf(t, tc.zones...)
			holds := holdsOf(top, func(int) uint64 { return 1 << 20 })
			if tc.change != nil {
				tc.change(holds)
			}
			d, err := planRing(top, planRequest{remove: []string{tc.remove}, strategy: "even"}, holds)
			if err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(d.Violations, tc.want) {
				t.Errorf("%q", d.Violations)
			}
			var b strings.Builder
			d.write(&b)
			for _, v := range tc.want {
				if !strings.Contains(b.String(), "\nwarning: "+v+"\n") {
					t.Errorf("%q is not shown", v)
				}
			}
		})
	}
}
