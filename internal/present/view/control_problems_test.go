package view

import (
	"strings"
	"testing"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestControlProblems(t *testing.T) {
	orch := func(name, state, refusal string) *adminv1.ObservedOrchestrator {
		return &adminv1.ObservedOrchestrator{Name: name, Reachable: true, Status: &adminv1.OrchestratorStatus{Name: name, RaftState: state, Refusal: refusal}}
	}
	gone := &adminv1.ObservedOrchestrator{Name: "orch1"}
	for _, tc := range []struct {
		name       string
		controlled bool
		all        []*adminv1.ObservedOrchestrator
		want       []string // what each line contains
	}{
		{"all is well", true, []*adminv1.ObservedOrchestrator{gone, orch("orch2", "leader", ""), orch("orch3", "absent", "its directory is empty")}, nil},
		{"the leader refuses changes", true, []*adminv1.ObservedOrchestrator{orch("orch1", "leader", "refusing all changes: x"), orch("orch2", "follower", "")}, []string{"refusing all changes: x"}},
		{"none answers", false, []*adminv1.ObservedOrchestrator{gone}, []string{"no orchestrator answers"}},
		{"no majority has data", false, []*adminv1.ObservedOrchestrator{gone, orch("orch2", "absent", "x"), orch("orch3", "follower", "x")}, []string{
			"kvctl recover", "orch1 does not answer", "orch2 has an empty data directory",
		}},
	} {
		v := &Cluster{Controlled: tc.controlled, Orchestrators: tc.all}
		got := v.ControlProblems()
		for i, text := range got {
			if i >= len(tc.want) || !strings.Contains(text, tc.want[i]) {
				t.Errorf("%s: line %d is %q", tc.name, i, text)
			}
		}
		if len(got) != len(tc.want) {
			t.Errorf("%s: %d lines, want %d", tc.name, len(got), len(tc.want))
		}
	}
}
