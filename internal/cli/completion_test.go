package cli_test

import (
	"context"
	"net"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestCompletion(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 2}, testCompletion)
}

func testCompletion(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "orders").Want(t, 0)
	f.Run("user", "add", "alice").Want(t, 0)
	f.Run("role", "add", "readers").Want(t, 0)
	for line, want := range map[string]string{
		"get k -n |": "default orders", "get k --namespace=o|": "--namespace=orders", "scan -n or|": "orders", "namespace drop |": "default orders", "ns show o|": "orders",
		"node status |": "node1 node2", "node drain node2|": "node2", "cluster roll node1 |": "node1 node2 orch1", "get k --replica |": "node1 node2", "node status node1 |": "",
		"put k v -w |": "one quorum all 1 2 3 40%", "get k --read-repair a|": "async", "namespace set x --reporting b|": "block best_effort", "get k -o |": "table json yaml",
		"namespace set x --audit |": "off writes all",
		"export --format |":         "tsv csv jsonl parquet", "namespace create |": "", "get |": "", "config set replace|": "replace_after", "config set replace_after |": "",
		"dev --reporting |": "", "sca|": "scan", "user show a|": "alice", "user grant alice o|": "operate", "user role give alice |": "readers", "tls issue n|": "node",
	} {
		words := strings.Split(strings.TrimSuffix(line, "|"), " ")
		r := f.Run(append([]string{"__complete"}, words...)...).Want(t, 0)
		var got []string
		for choice := range strings.Lines(r.Stdout) {
			if name, _, _ := strings.Cut(strings.TrimSpace(choice), "\t"); !strings.HasPrefix(name, ":") {
				got = append(got, name)
			}
		}
		if strings.TrimPrefix(strings.Join(got, " "), "--namespace=") != strings.TrimPrefix(want, "--namespace=") {
			t.Errorf("%s offers %q, want %q", line, got, want)
		}
	}
	clitest.Run(t, func(*cli.App) {}, "__complete", "import", "").Want(t, 0, ":0") // names of files
}

// TestCompletionWithoutCluster: the shell is told nothing, neither choices nor messages, where
// nobody answers.
func TestCompletionWithoutCluster(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	for _, endpoint := range []string{"127.0.0.1:1", silent.Addr().String()} {
		r := clitest.RunIn(context.Background(), t, func(*cli.App) {}, "__complete", "get", "k", "--endpoints", endpoint, "-n", "").Want(t, 0)
		if r.Stdout != ":4\n" || strings.Contains(r.Stderr, "kvctl:") {
			t.Errorf("%s: %q, %q", endpoint, r.Stdout, r.Stderr)
		}
	}
}
