package clusterstate_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The level rises with the first command that needs it, and never falls. A watcher with another level gets the whole topology.
func TestLevel(t *testing.T) {
	s := formed(t).state
	before := s.Topology
	for i, tc := range []struct{ needs, want topology.Level }{{0, 0}, {1, 1}, {0, 1}, {3, 3}, {2, 3}} {
		next, _, err := s.Apply(&topologyv1.Command{Level: uint32(tc.needs), Change: &topologyv1.Change{Subject: "settings"}})
		if err != nil {
			t.Fatal(err)
		}
		if got := next.Topology.Level; got != tc.want {
			t.Errorf("command %d, which needs level %d, leads to %d, want %d", i, tc.needs, got, tc.want)
		}
		s = next
	}
	if topology.Diff(before, s.Topology) != nil {
		t.Error("a difference leads to a topology of another level")
	}
	back, err := topology.FromProto(s.Topology.Proto())
	if err != nil || back.Level != 3 {
		t.Errorf("the level is %d after a journey, %v", back.Level, err)
	}
}
