package settings_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestNamespaces(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 5}, testNamespaces)
}

func TestSizesThatAreMissingAreNamed(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		clitest.Alter(f, func(*adminv1.GetNamespaceUseResponse) error { return status.Error(codes.Unavailable, "it is busy") })
		if r := f.Run("namespace", "ls").Want(t, 0, "default", "the sizes are not available: node1: it is busy"); strings.Contains(r.Stdout, "SIZE") {
			t.Errorf("an estimate stands for the counted size:\n%s", r.Stdout)
		}
		f.Run("namespace", "set", "default", "--conditional").Want(t, 0, "the disk space for the copy was not checked: node1: it is busy")
	})
}

func testNamespaces(t *testing.T, f *clitest.Cluster) {
	f.Golden("namespace-create", f.Run("namespace", "create", "orders", "--n", "5", "--w", "40%", "--r", "one", "--read-repair", "async", "--repair-chance", "0.1", "--hints", "off", "--ttl", "7d").Want(t, 0).Stdout)
	r := f.Run("namespace", "create", "narrow", "--w", "67%").Want(t, 0)
	if !strings.Contains(r.Stderr, "67% of 3 replicas is all of them") || strings.Contains(r.Stdout, "all of them") {
		t.Errorf("the warning is not on stderr: %s%s", r.Stdout, r.Stderr)
	}
	f.Run("namespace", "create", "half", "--w", "all", "--r", "one", "--audit", "writes").Want(t, 0, "strong while no replica is replaced")
	f.Golden("namespace-ls", f.Run("namespace", "ls").Want(t, 0).Stdout)
	f.Golden("namespace-ls-json", f.Run("namespace", "ls", "-o", "json").Want(t, 0).Stdout)
	f.Golden("namespace-ls-yaml", f.Run("namespace", "ls", "-o", "yaml").Want(t, 0).Stdout)
	set := clitest.Decode(t, f.Run("namespace", "set", "orders", "--r", "4", "--ttl", "0s", "-o", "json").Want(t, 0).Stdout)
	if set["operation"] != 1.0 || set["w"] != "40%" || set["w_needs"] != 2.0 || set["ttl_ms"] != 0.0 || set["epoch"] != set["changed_epoch"] || set["repair_chance"] != 0.1 {
		t.Errorf("set: %v", set)
	}
	f.Run("operation", "show", "1", "--wait").Want(t, 0, "done")
	if set = clitest.Decode(t, f.Run("namespace", "show", "orders", "-o", "json").Want(t, 0).Stdout); set["r"] != "4" || set["w"] != "40%" {
		t.Errorf("after the operation: %v", set)
	}
	f.Golden("namespace-show", f.Run("namespace", "show", "orders").Want(t, 0).Stdout)
	f.Golden("namespace-show-json", f.Run("namespace", "show", "orders", "-o", "json").Want(t, 0).Stdout)
	f.Run("namespace", "show", "nope").Want(t, 3, "nope")
	read := fmt.Sprint(set["changed_epoch"])
	f.Run("namespace", "set", "orders", "--hints", "on", "--if-changed-epoch", read).Want(t, 0)
	f.Run("namespace", "set", "orders", "--hints", "off", "--if-changed-epoch", read).Want(t, 5)
	f.Run("namespace", "set", "default", "--n", "6").Want(t, 1, "N=6")
	f.Run("namespace", "set", "default", "--n", "5").Want(t, 0, "operation 2 changes N from 3 to 5; follow it with: kvctl operation show 2 --wait")
	f.Run("operation", "show", "2", "--wait").Want(t, 0, "done")
	f.Run("namespace", "set", "default", "--w", "all", "--r", "one").Want(t, 0, "operation 3 changes W and R from quorum and quorum to all and one; follow it with")

	f.Crash("orch1", sim.Kill)
	r = f.Run("namespace", "show", "orders").Want(t, 0)
	if !strings.Contains(r.Stderr, "the history is not available: the orchestrators have no leader") {
		t.Errorf("stderr is %q", r.Stderr)
	}
	f.Run("namespace", "create", "more", "--timeout", "1s").Want(t, 4, "reads and writes still work, but the cluster cannot be changed until a majority of orchestrators is running")
	r = f.Run("namespace", "create", "more", "-o", "json").Want(t, 4)
	if d := clitest.Decode(t, r.Stderr)["details"].(map[string]any); d["reason"] != "NO_LEADER" || !strings.HasPrefix(d["cause"].(string), "no orchestrator answers for its leader") {
		t.Errorf("details %v", d)
	}
}

func TestNamespaceDrop(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testNamespaceDrop)
}

func testNamespaceDrop(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "orders").Want(t, 0)
	f.Run("namespace", "drop", "orders").Want(t, 2, "--yes")
	type answer struct {
		in   string
		code int
		want string
	}
	for _, c := range []answer{{"no\n", 1, "nothing was changed"}, {"", 1, "nothing was changed"}, {"orders\n", 0, "dropped namespace orders in epoch 8"}} {
		f.RunWith(func(a *cli.App) {
			a.Stdin, a.InTerminal, a.ErrTerminal = strings.NewReader(c.in), true, true
		}, "namespace", "drop", "orders").Want(t, c.code, c.want)
	}
	f.Run("namespace", "drop", "orders", "--yes").Want(t, 3)
	f.Run("namespace", "drop", "default", "--yes").Want(t, 1, "cannot be dropped")
}

func TestNamespaceFeed(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testNamespaceFeed)
}

func testNamespaceFeed(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "shop", "--feed", "1d").Want(t, 0, "changes are kept for 1 d, with their values")
	f.Run("namespace", "set", "shop", "--feed-values=false").Want(t, 0, "changes are kept for 1 d, without their values")
	f.Run("namespace", "set", "shop", "--feed", "2h", "-o", "json").Want(t, 0, `"feed_ms": 7200000`, `"feed_values": false`)
	f.Run("namespace", "set", "shop", "--feed-values", "-o", "json").Want(t, 0, `"feed_ms": 7200000`, `"feed_values": true`)
	f.Run("namespace", "set", "shop", "--feed", "off", "-o", "json").Want(t, 0, `"feed_ms": 0`, `"feed_values": false`)
	f.Run("namespace", "set", "shop", "--feed-values").Want(t, 2, "--feed 24h")
	f.Run("namespace", "set", "shop", "--feed", "10s").Want(t, 2, "want 1m to 366d")
	for _, bad := range []string{"on", "-1h", "24"} {
		f.Run("namespace", "set", "shop", "--feed", bad).Want(t, 2, "such as 24h or 7d, or off")
	}
}
