package cli_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

// What has to be asked of every process works with one node as the endpoint, whose own address is
// another one from here.
func TestOutsideOfTheNetwork(t *testing.T) {
	f := clitest.Rollable(t, 3, 1)
	f.Hide()
	at := []string{"--endpoints", f.Nodes[0].Address}
	for _, tc := range []struct {
		args []string
		want []string
	}{
		{[]string{"health"}, []string{"ok"}},
		{[]string{"top"}, []string{"node1  serving", "node2  serving", "node3  serving"}},
		{[]string{"hints", "ls"}, nil},
		{[]string{"config", "status"}, []string{"node3"}},
		{[]string{"cluster", "roll"}, []string{"4 of 4 restarted"}},
	} {
		r := f.Run(append(tc.args, at...)...).Want(t, 0, tc.want...)
		if r.Stderr != "" {
			t.Errorf("%s warns: %s", tc.args, r.Stderr)
		}
	}
	f.WantRestarts("node1 node2 node3 orch1")
	f.Nodes[2].Server.Stop()
	f.Run(append([]string{"health"}, at...)...).Want(t, 0, "node node3 is down: nobody listens at")
}
