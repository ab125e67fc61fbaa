package topology_test

import (
	"slices"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

func TestWitnessed(t *testing.T) {
	top := ofFour(t) // N=3 and W=2
	if got := top.Witnesses(1); !slices.Equal(got, []uint64{2, 3}) {
		t.Errorf("witnesses of n1: %v", got)
	}
	if got := top.Witnesses(4); !slices.Equal(got, []uint64{1, 2, 3}) {
		t.Errorf("witnesses of a node without vnodes: %v", got)
	}
	for _, test := range []struct {
		node  uint64
		heard []uint64
		want  bool
	}{
		{1, nil, false},
		{1, []uint64{2}, false}, // it may have acknowledged writes together with n3
		{1, []uint64{2, 3}, true},
		{4, nil, false}, // it may hold vnodes by a later topology
		{4, []uint64{2}, true},
	} {
		if got := top.Witnessed(test.node, func(n uint64) bool { return slices.Contains(test.heard, n) }); got != test.want {
			t.Errorf("n%d, after %v answered: %t", test.node, test.heard, got)
		}
	}
	for node, want := range map[uint64]bool{1: false, 5: false} {
		if top.Removed(node) != want {
			t.Errorf("#%d is removed: %t", node, !want)
		}
	}
	if (*topology.Topology)(nil).Removed(1) {
		t.Error("a node is removed before there is a topology")
	}
}
