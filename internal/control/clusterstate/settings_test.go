package clusterstate_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TestCheckSettings(t *testing.T) {
	c := cluster{t: t}
	c.must(found(16))
	with := func(values map[string]string) (topology.Settings, error) {
		return c.state.Topology.SettingsWith(values)
	}
	check := func(values map[string]string) ([]string, error) {
		t.Helper()
		s, err := with(values)
		if err != nil {
			t.Fatal(err)
		}
		return c.state.Topology.CheckSettings(s)
	}
	if _, err := check(map[string]string{"auto_scaling_group.max_capacity": "12"}); err != nil {
		t.Error(err)
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		c.must(register(name, 0, 1, name))
	}
	c.must(setRing(16, 1, 2, 3))
	ns := topology.FoundingNamespace(3)
	c.must(&topologyv1.Mutation{Kind: &topologyv1.Mutation_CreateNamespace{CreateNamespace: &topologyv1.CreateNamespace{Namespace: ns.Proto()}}})
	if s, err := with(map[string]string{"auto_scaling_group.max_capacity": "9"}); err != nil || s.AutoScalingGroup.MinCapacity != 4 || s.AutoScalingGroup.MaxCapacity != 9 {
		t.Errorf("a group of a cluster of four is %+v, %v", s.AutoScalingGroup, err)
	}
	for _, tc := range []struct{ key, value, want string }{
		{"auto_scaling_group.min_capacity", "2", "min_capacity is 2, but there are namespaces with N=3, which need as many nodes: write a min_capacity of 3 or more"},
		{"auto_scaling_group.max_capacity", "13", "max_capacity is 13, but 16 vnodes with N=3 can be spread evenly over 12 nodes at most: write a max_capacity of 12 or less, or found a cluster with 32 vnodes"},
		{"health_checks.timeout", "31s", "health_checks.timeout is 31s: write health_checks.interval, which is 30s, or less"},
	} {
		if _, err := check(map[string]string{tc.key: tc.value}); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s=%s: %v", tc.key, tc.value, err)
		}
	}
	for _, tc := range []struct {
		values map[string]string
		want   string
	}{
		{map[string]string{"auto_scaling_group.max_capacity": "12", "join": "manual"}, "join is manual"},
		{map[string]string{"auto_scaling_group.min_capacity": "5"}, "there are 4 data nodes"},
		{map[string]string{"replace_after": "0s"}, "not replaced"},
	} {
		if warnings, err := check(tc.values); err != nil || !slices.ContainsFunc(warnings, func(w string) bool { return strings.Contains(w, tc.want) }) {
			t.Errorf("%v: warnings %q, %v", tc.values, warnings, err)
		}
	}

	// A group that was right when it was written keeps nothing else from being set.
	s, _ := with(map[string]string{"auto_scaling_group.min_capacity": "3", "auto_scaling_group.max_capacity": "12"})
	c.must(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: s.Proto()}}})
	ns.Name, ns.N = "wide", 4
	c.must(setRing(16, 1, 2, 3, 4), create(*ns))
	if warnings, err := check(map[string]string{"replace_after": "10m"}); err != nil || !slices.ContainsFunc(warnings, func(w string) bool { return strings.Contains(w, "N=4") }) {
		t.Errorf("beside a group that a namespace has outgrown: warnings %q, %v", warnings, err)
	}
}

func TestSettingsVersionsAreKept(t *testing.T) {
	c := cluster{t: t}
	c.must(found(4))
	set := func(values map[string]string) {
		t.Helper()
		s, err := c.state.Topology.SettingsWith(values)
		if err != nil {
			t.Fatal(err)
		}
		c.must(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: s.Proto()}}})
	}
	epoch := c.state.Topology.Epoch
	set(map[string]string{"replace_after": "10m"})
	if c.state.Topology.Epoch != epoch || c.state.SettingsInUse().Settings.Version != 1 {
		t.Error("what changes nothing makes a version")
	}
	set(map[string]string{"replace_after": "1m"})
	set(map[string]string{"join": "auto"})
	if v := c.state.SettingsInUse(); v.Settings.Version != 3 || v.Epoch != epoch+2 || v.Settings != c.state.Topology.Settings || v.What != "changed" {
		t.Errorf("version in use %+v", v)
	}
	old, err := c.state.SettingsOf(2)
	if err != nil || old.ReplaceAfter != time.Minute || old.Join != 0 {
		t.Errorf("version 2 is %+v, %v", old, err)
	}
	if _, err := c.state.SettingsOf(4); err == nil || !strings.Contains(err.Error(), "there are versions 1 to 3") {
		t.Errorf("version 4: %v", err)
	}
	for range 120 {
		set(map[string]string{"max_hints": "7"})
		set(map[string]string{"max_hints": "8"})
	}
	if _, err := c.state.SettingsOf(2); err == nil || len(c.state.SettingsVersions) != 100 {
		t.Errorf("%d versions are kept, %v", len(c.state.SettingsVersions), err)
	}
}

// A command without a mutation raises the epoch and is noted, so that everybody checks
// the topology that it has.
func TestEpochIsRaised(t *testing.T) {
	c := cluster{t: t}
	c.must(found(4))
	before := c.state
	c.must()
	if c.state.Topology.Epoch != before.Topology.Epoch+1 || len(c.state.History) != len(before.History)+1 {
		t.Errorf("epoch %d became %d", before.Topology.Epoch, c.state.Topology.Epoch)
	}
	// Who has the same is told nothing but the epoch; who has not, finds out.
	delta := topology.Diff(before.Topology, c.state.Topology)
	if next, err := topology.Patch(before.Topology, delta); err != nil || next.Epoch != c.state.Topology.Epoch {
		t.Errorf("%v, %v", next, err)
	}
	pb := before.Topology.Proto()
	pb.Settings.MaxHints++
	other, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := topology.Patch(other, delta); err == nil {
		t.Error("a topology with other settings is patched")
	}
	check := before.Topology.Check()
	if before.Topology.Contradicts(check) || !other.Contradicts(check) || c.state.Topology.Contradicts(check) || (&topology.Topology{}).Contradicts(check) {
		t.Error("a check passes where it should not, or fails")
	}
	if got, err := topology.Updated(before.Topology, &topologyv1.WatchTopologyResponse{Delta: check}); got != before.Topology || err != nil {
		t.Errorf("a check led to %v, %v", got, err)
	}
}
