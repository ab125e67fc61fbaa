package clusterstate_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// The version rises with a command, and never falls. A watcher with another version gets the whole topology.
func TestVersionNeverFalls(t *testing.T) {
	s := formed(t).state
	before := s.Topology
	for i, tc := range []struct{ needs, want topology.Version }{{0, 0}, {1, 1}, {0, 1}, {3, 3}, {2, 3}} {
		next, _, err := s.Apply(&topologyv1.Command{Level: uint32(tc.needs), Change: &topologyv1.Change{Subject: "settings"}})
		if err != nil {
			t.Fatal(err)
		}
		if got := next.Topology.Version; got != tc.want {
			t.Errorf("command %d, which has version %d, leads to %d, want %d", i, tc.needs, got, tc.want)
		}
		s = next
	}
	if topology.Diff(before, s.Topology) != nil {
		t.Error("a difference leads to a topology of another version")
	}
	back, err := topology.FromProto(s.Topology.Proto())
	if err != nil || back.Version != 3 {
		t.Errorf("the version is %d after a journey, %v", back.Version, err)
	}
}
