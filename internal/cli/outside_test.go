package cli_test

import (
	"context"
	"net"
	"syscall"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// What has to be asked of every process works with one node as the endpoint, whose own address is
// another one from here.
func TestOutsideOfTheNetwork(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testOutsideOfTheNetwork)
}

func testOutsideOfTheNetwork(t *testing.T, f *clitest.Cluster) {
	const endpoint = "127.0.0.1:17400" // as if it were a port that a container publishes
	at := []string{"--endpoints", endpoint}
	outside := func(a *cli.App) {
		a.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			if address != endpoint {
				return nil, syscall.ECONNREFUSED
			}
			return f.Dial(ctx, f.Endpoints()[0])
		}
	}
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
		r := f.RunWith(outside, append(tc.args, at...)...).Want(t, 0, tc.want...)
		if r.Stderr != "" {
			t.Errorf("%s warns: %s", tc.args, r.Stderr)
		}
	}
	f.WantRestarts("node1 node2 node3 orch1")
	f.Crash("node3", sim.Kill)
	f.RunWith(outside, append([]string{"health"}, at...)...).Want(t, 0, "node node3 is down: nobody listens at")
}
