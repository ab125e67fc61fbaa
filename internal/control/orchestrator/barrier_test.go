package orchestrator

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The slot of node 1 moves to node 4, the others are those of nodes 2 and 3. Its phases are those
// of epochs 1 to 3.
var moveOfASlot = []topology.Slot{
	{Node: 1, Incoming: 4, Phase: topology.WriteBothReadOld, Since: 1},
	{Node: 1, Incoming: 4, Phase: topology.WriteBothReadNew, Since: 1},
	{Node: 4, Phase: topology.Stable},
}

func moveAt(t *testing.T, epoch uint64) *topology.Topology {
	t.Helper()
	pb := &topologyv1.Topology{
		Epoch: epoch, Vnodes: 1, Settings: topology.DefaultSettings().Proto(), Namespaces: []*topologyv1.Namespace{topology.FoundingNamespace(3).Proto()},
		Ring: topology.RingProto([]topology.Vnode{{ChangedEpoch: epoch, Slots: []topology.Slot{moveOfASlot[epoch-1], {Node: 2, Phase: topology.Stable}, {Node: 3, Phase: topology.Stable}}}}),
	}
	for n := range uint64(4) {
		pb.Nodes = append(pb.Nodes, &topologyv1.Node{Incarnation: n + 1, Name: fmt.Sprint("node", n+1), Role: topologyv1.Role_ROLE_DATA})
	}
	top, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	return top
}

// moment is a state of the cluster during the move: the epoch that was agreed on, and of each node
// the epoch that it has applied and whether it has the value that was written.
type moment struct {
	agreed uint64
	epoch  [5]uint64 // by incarnation
	has    [5]bool
}

// staleRead searches all schedules for the shortest after which a read by a majority misses a write
// that a majority has acknowledged, or returns nil. The leader considers some nodes dead. They
// live, and reach each other, but hear of no new epoch. advances is the rule by which the leader
// goes on to the next epoch.
func staleRead(t *testing.T, suspects []uint64, advances func(*topology.Topology, view) bool) []string {
	tops := []*topology.Topology{nil, moveAt(t, 1), moveAt(t, 2), moveAt(t, 3)}
	type step struct {
		from moment
		what string
	}
	start := moment{1, [5]uint64{1: 1, 2: 1, 3: 1, 4: 1}, [5]bool{}}
	came := map[moment]step{start: {}}
	for queue := []moment{start}; len(queue) > 0; queue = queue[1:] {
		m := queue[0]
		reach := func(next moment, format string, args ...any) {
			if _, seen := came[next]; !seen {
				came[next] = step{m, fmt.Sprintf(format, args...)}
				queue = append(queue, next)
			}
		}
		for n := uint64(1); n <= 4; n++ {
			if m.epoch[n] < m.agreed && !slices.Contains(suspects, n) {
				next := m
				next.epoch[n] = m.agreed
				reach(next, "node %d applies epoch %d", n, m.agreed)
			}
		}
		o := observed{dead: suspects, epochs: map[uint64]uint64{1: m.epoch[1], 2: m.epoch[2], 3: m.epoch[3], 4: m.epoch[4]}}
		filled := m.agreed > 1 || m.has[4] || !m.has[1]
		if m.agreed < 3 && filled && advances(tops[m.agreed], o.view()) {
			next := m
			next.agreed++
			reach(next, "the leader advances to epoch %d", next.agreed)
		}
		for epoch := uint64(1); epoch <= m.agreed; epoch++ {
			slots := tops[epoch].Slots(0, 3)
			serves := func(n uint64) bool { return n == 0 || m.epoch[n] <= epoch } // a node that is ahead refuses
			for left := range slots {                                              // a majority is all slots but one
				wrote, served, stale := m, true, true
				for i, s := range slots {
					if i == left {
						continue
					}
					served = served && serves(s.Write[0]) && serves(s.Write[1])
					wrote.has[s.Write[0]], wrote.has[s.Write[1]] = true, true
					stale = stale && serves(s.Read) && !m.has[s.Read]
				}
				wrote.has[0] = true // for no node: it tells that there was a write
				if served && !m.has[0] {
					reach(wrote, "a write of epoch %d is acknowledged by all slots but %d", epoch, left)
				}
				if stale && m.has[0] {
					schedule := []string{fmt.Sprintf("a read of epoch %d from all slots but %d misses it", epoch, left)}
					for at := m; at != start; at = came[at].from {
						schedule = append(schedule, came[at].what)
					}
					slices.Reverse(schedule)
					return schedule
				}
			}
		}
	}
	return nil
}

// Invariant QuorumsIntersect: the barrier lets no read miss an acknowledged write, whichever nodes
// the leader wrongly considers dead. To wait for all nodes that it considers alive is not enough:
// the others can still make up a quorum of an older epoch.
func TestBarrierSchedules(t *testing.T) {
	ours := func(top *topology.Topology, v view) bool { return barrier(top, 0, 0, 4, v) == "" }
	weaker := func(top *topology.Topology, v view) bool { return allApplied(top, top.Epoch, v) == "" }
	for suspects := range 1 << 4 {
		var nodes []uint64
		for n := uint64(1); n <= 4; n++ {
			if suspects&(1<<(n-1)) != 0 {
				nodes = append(nodes, n)
			}
		}
		if schedule := staleRead(t, nodes, ours); schedule != nil {
			t.Errorf("with nodes %v considered dead:\n%s", nodes, strings.Join(schedule, "\n"))
		}
	}
	want := []string{
		"the leader advances to epoch 2",
		"node 3 applies epoch 2",
		"node 4 applies epoch 2",
		"the leader advances to epoch 3",
		"a write of epoch 3 is acknowledged by all slots but 1", // nodes 4 and 3
		"a read of epoch 1 from all slots but 2 misses it",      // nodes 1 and 2
	}
	if got := staleRead(t, []uint64{1, 2}, weaker); !slices.Equal(got, want) {
		t.Errorf("by the weaker rule, with nodes 1 and 2 considered dead:\n%s", strings.Join(got, "\n"))
	}
}
