package space_test

import (
	"maps"
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/space"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

const mib = 1 << 20

func TestFits(t *testing.T) {
	for _, tc := range []struct {
		name  string
		disk  space.Disk
		bytes uint64
		want  bool
	}{
		{"an unknown disk", space.Disk{}, 1 << 50, true},
		{"with the reserve and a tenth", space.Disk{Used: 1000, Available: 1250, Reserve: 50}, 1000, true},
		{"a byte more", space.Disk{Used: 1000, Available: 1250, Reserve: 50}, 1001, false},
		{"nothing, within the reserve", space.Disk{Available: 49, Reserve: 50}, 0, false},
		{"a few records on a large disk that others fill", space.Disk{Used: mib, Available: 5 << 30, Reserve: space.Reserve(1<<40, 1<<30, 256*mib)}, mib, true},
	} {
		if got := tc.disk.Fits(tc.bytes); got != tc.want {
			t.Errorf("%s: %t, want %t", tc.name, got, tc.want)
		}
	}
}

// fourNodes returns four vnodes with three slots each. Node 1 is down, and node 4 has twice the data of the others.
func fourNodes() *space.Cluster {
	t := &topology.Topology{Vnodes: 4}
	for i := range uint64(4) {
		t.Nodes = append(t.Nodes, topology.Node{Incarnation: i + 1, Name: string(rune('a' + i))})
		t.Ring = append(t.Ring, topology.Vnode{Slots: []topology.Slot{{Node: i + 1}, {Node: (i+1)%4 + 1}, {Node: (i+2)%4 + 1}}})
	}
	statuses := map[uint64]*adminv1.NodeStatus{
		2: {DiskUsedBytes: 30 * mib, DiskAvailableBytes: 24 * mib, DiskReserveBytes: 10 * mib},
		3: {DiskUsedBytes: 30 * mib, DiskAvailableBytes: 500 * mib, DiskReserveBytes: 10 * mib},
		4: {DiskUsedBytes: 60 * mib, DiskAvailableBytes: 5 * mib, DiskReserveBytes: 10 * mib},
	}
	return space.Of(t, func(incarnation uint64) *adminv1.NodeStatus { return statuses[incarnation] })
}

func TestSizes(t *testing.T) {
	c := fourNodes()
	if got := c.SlotBytes(2, 4); got != 20*mib {
		t.Errorf("a slot of a node that is up has %d bytes", got)
	}
	if got := c.SlotBytes(2, 1); got != 15*mib {
		t.Errorf("a slot of a node that is down has %d bytes", got)
	}
	if small, large := c.OnDisk(mib), c.OnDisk(1<<40); small != mib || large > 60*mib {
		t.Errorf("namespaces take %d and %d bytes", small, large)
	}
	if got := c.Namespace(2, partition.Rule{}, 100); !maps.Equal(got, space.Demand{1: 50, 2: 50, 3: 50, 4: 50}) {
		t.Errorf("a namespace needs %v", got)
	}
	if got := c.Namespace(2, partition.None, 100); got[3] != 100 {
		t.Errorf("a single partition needs %v", got)
	}
	rule, _ := partition.Sharded(3)
	if got := slices.Sorted(maps.Values(c.Namespace(2, rule, 300))); !slices.Equal(got, []uint64{100, 100, 200, 200}) {
		t.Errorf("three shards need %v", got)
	}
}

func TestCheck(t *testing.T) {
	c := fourNodes()
	if err := c.Check(space.Demand{1: 1 << 40, 2: 10 * mib, 3: 400 * mib}); err != nil {
		t.Error(err)
	}
	if c.Grown(5).Check(space.Demand{2: 10 * mib}) == nil {
		t.Error("the same fits after the data has grown")
	}
	want := "not enough disk space on 2 nodes: b would receive about 11 MiB, and has disk space for 10 MiB; add nodes or disk space"
	if err := c.Check(space.Demand{2: 11 * mib, 4: 0}); err == nil || err.Error() != want {
		t.Errorf("%v, want %s", err, want)
	}
}
