package cli_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestEvents(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testEvents)
}

func testEvents(t *testing.T, f *clitest.Cluster) {
	f.Spare("node4", "z1")
	f.Run("ring", "apply", "--add", "node4", "--yes", "--wait").Want(t, 0)
	f.Run("namespace", "create", "nodes").Want(t, 0)
	for _, tc := range []struct {
		args string
		want []string
		// only is in each line, and no line has never.
		only, never string
	}{
		{"events", []string{"registered", "is healthy", "operation 1 is done", "created"}, "", " move "},
		{"events --moves", []string{"registered", "is healthy", "operation 1 moves", "created"}, "", "\n\n"},
		{"events --subject move", []string{"operation 1 moves", "has been filled"}, " move node4 ", "registered"},
		{"events --subject health", []string{"is healthy"}, " health ", "registered"},
		{"events --name node4", []string{"registered", "is healthy"}, " node4 ", " move "},
		{"events --limit 1", []string{"created"}, "created", "registered"},
	} {
		r := f.Run(strings.Fields(tc.args)...).Want(t, 0, tc.want...)
		for line := range strings.Lines(r.Stdout) {
			if !strings.Contains(line, tc.only) || strings.Contains(line, tc.never) {
				t.Errorf("%s shows %s", tc.args, line)
			}
		}
	}
	if r := f.Run("events", "--limit", "1").Want(t, 0); strings.Count(r.Stdout, "\n") != 1 {
		t.Errorf("with a limit of 1 there are more events:\n%s", r.Stdout)
	}
	f.Run("events", "--limit", "1", "-o", "json").Want(t, 0, `"what": "created`)
	f.Run("events", "--name", "node9").Want(t, 0, "no events were found")
	for _, args := range []string{"events --subject nodes", "events --limit -1", "events now"} {
		f.Run(strings.Fields(args)...).Want(t, 2)
	}
}
