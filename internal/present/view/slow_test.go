package view

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// A culprit is named before those that wait for it, no sentence is repeated, and what explains nothing comes last.
func TestOrderOfCauses(t *testing.T) {
	var requests []SlowRequest
	for cause, micros := range map[string]uint64{"unknown": 900_000, "share": 300_000, "processor": 300_000, "lock": 500_000, "program": 100_000} {
		requests = append(requests, SlowRequest{SlowRequest: &adminv1.SlowRequest{Command: "EVAL", TookUs: micros, SpentUs: map[string]uint64{cause: micros}}})
	}
	got, want := ReportSlow(&topology.Topology{}, requests, 0).Causes, []string{"runs for a long time", "more work than they can do", "wait for transactions", "without waiting"}
	for i := range want {
		if len(got) != len(want) || !strings.Contains(got[i], want[i]) {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
}

func TestWhichSlowRequestsHealthNames(t *testing.T) {
	for name, c := range map[string]struct {
		slow, requests uint64
		want           bool
	}{
		"one in a hundred":         {10, 1000, true},
		"fewer":                    {10, 1001, false},
		"a few among quick ones":   {9, 100, false},
		"all that one client made": {3, 3, true},
		"the first ones":           {2, 2, false},
	} {
		if got := suffers(&adminv1.NamespaceUse{Slow: c.slow, Requests: c.requests}); got != c.want {
			t.Errorf("%s: %d slow requests of %d are named: %t", name, c.slow, c.requests, got)
		}
	}
}
