package ring_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// Every question is a whole sentence that names what it is about.
func TestQuestions(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 6}, testQuestions)
}

func testQuestions(t *testing.T, f *clitest.Cluster) {
	f.Spare("node7", "z1")
	f.Run("namespace", "create", "orders").Want(t, 0)
	for _, tc := range []struct{ args, want string }{
		{"ring apply --add node7", "Do you want to move data to node7? [y/N] "},
		{"ring apply --remove node2", "Do you want to move all data of node2 to other nodes? [y/N] "},
		{"ring apply --add node7 --remove node2", "Do you want to move data to node7 and all data away from node2? [y/N] "},
		{"ring apply --replace node2=node7", "Do you want node7 to take the place of node2, which then holds no data? [y/N] "},
		{"node replace node2 node7", "Do you want node7 to take the place of node2, which then leaves the cluster? [y/N] "},
		{"node decommission node2", "Do you want to move the data of node2 to other nodes and remove it from the cluster? [y/N] "},
		{"node drain node2", "Do you want to move all data of node2 to other nodes? [y/N] "},
		{"namespace drop orders", "This deletes namespace orders with all its records, and cannot be undone. To confirm, type the name of the namespace: "},
	} {
		r := f.RunWith(func(a *cli.App) {
			a.Stdin, a.InTerminal, a.ErrTerminal = strings.NewReader("no\n"), true, true
		}, strings.Fields(tc.args)...).Want(t, 1, "nothing was changed")
		lines := strings.Split(r.Stderr, "\n")
		if !strings.Contains(r.Stderr, tc.want+"kvctl: nothing was changed") {
			t.Errorf("%s asks %q, want %q", tc.args, lines[max(0, len(lines)-3):], tc.want)
		}
		f.Run(strings.Fields(tc.args)...).Want(t, 2, "--yes is missing: without a terminal nobody can be asked")
	}
}
