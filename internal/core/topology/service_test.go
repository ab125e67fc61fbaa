package topology_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// ofFour returns a topology of four nodes after some changes. The slots of its four vnodes are on the first three nodes.
func ofFour(t *testing.T, changes ...func(*topologyv1.Topology)) *topology.Topology {
	t.Helper()
	ns := topology.FoundingNamespace(3)
	ns.ID = topology.FoundingNamespaceID
	pb := &topologyv1.Topology{ClusterId: "c", Epoch: 7, Vnodes: 4, FoundingNodes: 3, Settings: topology.DefaultSettings().Proto(), Namespaces: []*topologyv1.Namespace{ns.Proto()}}
	var v topology.Vnode
	for inc := range uint64(4) {
		pb.Nodes = append(pb.Nodes, &topologyv1.Node{Incarnation: inc + 1, Name: fmt.Sprint("n", inc+1), Role: topologyv1.Role_ROLE_DATA})
		v.Slots = append(v.Slots, topology.Slot{Node: inc + 1, Phase: topology.Stable})
	}
	v.Slots = v.Slots[:3]
	pb.Ring = topology.RingProto([]topology.Vnode{v, v, v, v})
	for _, change := range changes {
		change(pb)
	}
	top, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	return top
}

func TestService(t *testing.T) {
	whole := topology.Slot{Node: 3, Phase: topology.Stable}
	moving := topology.Slot{Node: 3, Incoming: 4, Phase: topology.WriteBothReadOld, Since: 7}
	replaced := topology.Slot{Node: 3, Incoming: 4, Phase: topology.WriteNewReadNone, Since: 7}
	for name, test := range map[string]struct {
		third    topology.Slot // of vnode 0
		w        quorum.Spec
		down     []uint64
		want     topology.Service
		degraded int
	}{
		"all are up":                    {third: whole, want: topology.Service{FewestWriting: 3}},
		"one is down":                   {third: whole, down: []uint64{3}, want: topology.Service{FewestWriting: 2}, degraded: 4},
		"one is down and W is all":      {third: whole, w: quorum.All, down: []uint64{1}, want: topology.Service{NotWritable: 4, FewestWriting: 2}, degraded: 4},
		"two are down":                  {third: whole, down: []uint64{1, 2}, want: topology.Service{NotWritable: 4, NotReadable: 4, FewestWriting: 1}, degraded: 4},
		"a slot moves":                  {third: moving, want: topology.Service{FewestWriting: 3}},
		"a slot moves to one that died": {third: moving, down: []uint64{4}, want: topology.Service{FewestWriting: 2}},
		"a slot is filled anew":         {third: replaced, want: topology.Service{FewestWriting: 3}, degraded: 1},
	} {
		top := ofFour(t, func(pb *topologyv1.Topology) {
			pb.Ring[0].Slots[2] = topology.RingProto([]topology.Vnode{{Slots: []topology.Slot{test.third}}})[0].Slots[0]
		})
		ns := *top.Namespace("default")
		ns.W = test.w.Or(ns.W)
		up := func(node uint64) bool { return !slices.Contains(test.down, node) }
		if got := top.EvaluatorUp(up).Service(&ns); got != test.want {
			t.Errorf("%s: %+v, want %+v", name, got, test.want)
		}
		if got := top.Degraded(up); got != test.degraded {
			t.Errorf("%s: %d vnodes are degraded, want %d", name, got, test.degraded)
		}
	}
}

// While N grows, a new slot counts as a replica once reads may use it, and writes need
// both quorums.
func TestServiceWhileNGrows(t *testing.T) {
	ns := ofFour(t).Namespace("default").StepN(4)
	ns.Since = 7
	top := ofFour(t, func(pb *topologyv1.Topology) {
		pb.Namespaces[0] = ns.Proto()
		for _, v := range pb.Ring {
			v.Slots = append(v.Slots, &topologyv1.Slot{Node: 4, Phase: topologyv1.Phase_PHASE_STABLE})
		}
	})
	for _, test := range []struct {
		up       uint64 // the last node that is
		want     topology.Service
		degraded int
	}{
		{3, topology.Service{FewestWriting: 3}, 0},
		{2, topology.Service{NotWritable: 4, FewestWriting: 2}, 4}, // two of three, but not three of four
	} {
		up := func(node uint64) bool { return node <= test.up }
		if got := top.EvaluatorUp(up).Service(&ns); got != test.want {
			t.Errorf("with %d nodes: %+v, want %+v", test.up, got, test.want)
		}
		if got := top.Degraded(up); got != test.degraded {
			t.Errorf("with %d nodes: %d vnodes are degraded, want %d", test.up, got, test.degraded)
		}
	}
}

// What nodes say of themselves decides what can be read and written: nodes 1 to 3 hold the
// four vnodes, node 4 holds nothing and coordinates as they do.
func TestServiceByWhatNodesSay(t *testing.T) {
	limited := func(kind adminv1.Limitation_Kind) func(*adminv1.NodeStatus) {
		return func(s *adminv1.NodeStatus) { s.Limitations = []*adminv1.Limitation{{Kind: kind}} }
	}
	full := limited(adminv1.Limitation_KIND_STORES_NO_VALUES)
	state := func(state adminv1.NodeStatus_State) func(*adminv1.NodeStatus) {
		return func(s *adminv1.NodeStatus) { s.State = state }
	}
	unreachable := func(nodes ...uint64) func(*adminv1.NodeStatus) {
		return func(s *adminv1.NodeStatus) { s.Unreachable = nodes }
	}
	quarantined := func(first, last uint32) func(*adminv1.NodeStatus) {
		return func(s *adminv1.NodeStatus) {
			s.Quarantines = []*adminv1.VnodeRange{{FirstNamespaceId: 1, FirstVnode: first, LastNamespaceId: 1, LastVnode: last}}
		}
	}
	clockOff := func(s *adminv1.NodeStatus) {
		s.Limitations = []*adminv1.Limitation{{Kind: adminv1.Limitation_KIND_COORDINATES_NO_READS}, {Kind: adminv1.Limitation_KIND_COORDINATES_NO_WRITES}}
	}
	type says = map[uint64]func(*adminv1.NodeStatus)
	for name, test := range map[string]struct {
		says says
		want topology.Service
	}{
		"nothing is wrong":            {nil, topology.Service{FewestWriting: 3}},
		"a disk is full":              {says{1: full}, topology.Service{FewestWriting: 2}},
		"two disks are full":          {says{1: full, 2: full}, topology.Service{NotWritable: 4, FewestWriting: 1}},
		"a disk is full, a node dead": {says{1: full, 2: state(adminv1.NodeStatus_STATE_STOPPING)}, topology.Service{NotWritable: 4, FewestWriting: 1}},
		"two disks are full, by older software": {says{
			1: func(s *adminv1.NodeStatus) { s.Reason = "refuses writes, free space or add nodes: 3 MiB are free" },
			2: func(s *adminv1.NodeStatus) { s.Reason = "refuses writes, free space or add nodes: 4 MiB are free" },
		}, topology.Service{NotWritable: 4, FewestWriting: 1}},
		"two disks hang":      {says{1: state(adminv1.NodeStatus_STATE_STALLED), 3: state(adminv1.NodeStatus_STATE_STALLED)}, topology.Service{NotWritable: 4, NotReadable: 4, FewestWriting: 1}},
		"two nodes are apart": {says{1: unreachable(2)}, topology.Service{FewestWriting: 3}},
		"no two replicas reach each other, a spare reaches all": {says{1: unreachable(2, 3), 2: unreachable(3)}, topology.Service{FewestWriting: 3}},
		"no two nodes reach each other":                         {says{1: unreachable(2, 3, 4), 2: unreachable(3, 4), 3: unreachable(4)}, topology.Service{NotWritable: 4, NotReadable: 4, FewestWriting: 1}},
		"nodes have new addresses that no other has tried yet":  {says{1: func(s *adminv1.NodeStatus) { s.Connecting = []uint64{2, 3, 4} }, 2: unreachable(3, 4), 3: unreachable(4)}, topology.Service{NotWritable: 4, NotReadable: 4, FewestWriting: 1}},
		"records of two vnodes are lost to bit rot on one node": {says{1: quarantined(1, 2)}, topology.Service{FewestWriting: 3}},
		"records of a vnode are lost on two nodes":              {says{1: quarantined(1, 2), 2: quarantined(2, 3)}, topology.Service{NotReadable: 1, FewestWriting: 3}},
		"some clocks are off":                                   {says{1: clockOff, 2: clockOff, 3: clockOff}, topology.Service{FewestWriting: 3}},
		"all clocks are off":                                    {says{1: clockOff, 2: clockOff, 3: clockOff, 4: clockOff}, topology.Service{NotWritable: 4, NotReadable: 4}},
		"two nodes do not accept records of a vnode yet": {says{
			1: func(s *adminv1.NodeStatus) { s.Fillings = []*adminv1.Filling{{Vnode: 2, Closed: true}, {Vnode: 3}} },
			2: func(s *adminv1.NodeStatus) {
				s.Fillings = []*adminv1.Filling{{Vnode: 2, NamespaceId: 1, Closed: true}, {Vnode: 3}}
			},
		}, topology.Service{NotWritable: 1, FewestWriting: 1}},
		"nodes refuse some requests": {says{1: limited(adminv1.Limitation_KIND_OVERLOADED), 2: limited(adminv1.Limitation_KIND_OVERLOADED)}, topology.Service{FewestWriting: 3}},
	} {
		top := ofFour(t)
		nodes := map[uint64]topology.Availability{}
		for i := range top.Nodes {
			inc := top.Nodes[i].Incarnation
			status := &adminv1.NodeStatus{Incarnation: inc, State: adminv1.NodeStatus_STATE_SERVING, ClockOk: true}
			if say := test.says[inc]; say != nil {
				say(status)
			}
			nodes[inc] = topology.AvailabilityOf(&topologyv1.NodeHealth{State: topologyv1.NodeHealth_STATE_HEALTHY}, status)
		}
		evaluator := top.Evaluator(nodes)
		if got := evaluator.Service(top.Namespace("default")); got != test.want {
			t.Errorf("%s: %+v, want %+v", name, got, test.want)
		}
		// Namespaces that are alike share a result, those that a node singles out do not.
		other := *top.Namespace("default")
		other.ID = 99
		want := test.want
		if strings.Contains(name, "a vnode") {
			want.NotReadable, want.NotWritable = 0, 0
		}
		if got := evaluator.Service(&other); got.NotWritable != want.NotWritable || got.NotReadable != want.NotReadable {
			t.Errorf("%s: %+v in another namespace, want %+v", name, got, want)
		}
	}
}

// Each pair of nodes that do not reach each other is told once, by the one that most others
// do not reach.
func TestCuts(t *testing.T) {
	top := ofFour(t)
	nodes := map[uint64]topology.Availability{}
	for inc, unreachable := range map[uint64][]uint64{1: {3}, 2: {3, 4}, 3: {1}, 4: {}} {
		nodes[inc] = topology.AvailabilityOf(nil, &adminv1.NodeStatus{State: adminv1.NodeStatus_STATE_SERVING, Unreachable: unreachable})
	}
	want := []topology.Cut{{Node: 2, From: []uint64{3, 4}}, {Node: 3, From: []uint64{1}}}
	if diff := cmp.Diff(want, top.Evaluator(nodes).Cuts()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
	nodes[3] = topology.AvailabilityOf(nil, nil) // it is down, which says it all
	if diff := cmp.Diff([]topology.Cut{{Node: 2, From: []uint64{4}}}, top.Evaluator(nodes).Cuts()); diff != "" {
		t.Errorf("with a node down (-want +got):\n%s", diff)
	}
}
