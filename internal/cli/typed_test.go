package cli_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// TestSpellings: what people type in another way reaches the cluster in the one way that every
// version of it reads.
func TestSpellings(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 2}, testSpellings)
}

func testSpellings(t *testing.T, f *clitest.Cluster) {
	puts := clitest.Requests[*kvv1.PutRequest](f)
	for in, want := range map[string]string{"QUORUM": "quorum", "All": "all", "40 %": "40%", "0.4": "40%", "1": "1"} {
		f.Run("put", "k", "v", "-w", in).Want(t, 0)
		if got := puts()[len(puts())-1].GetWriteQuorum(); got != want {
			t.Errorf("-w %q sent %q, want %q", in, got, want)
		}
	}
	f.Run("put", "k", "v", "-w", "1.0").Want(t, 2, "write a count without a point (1), or a percent with a % sign (100%)")
	f.Run("put", "k", "v", "--ttl", "2 h").Want(t, 0)
	ns := clitest.Decode(t, f.Run("namespace", "create", "x", "--w", "ALL", "--repair-chance", "25 %", "--ttl", "2w", "-o", "json").Want(t, 0).Stdout)
	if ns["w"] != "all" || ns["repair_chance"] != 0.25 || ns["ttl_ms"] != 14*86_400_000.0 {
		t.Errorf("namespace %v", ns)
	}
	spaced := strings.Join(f.Endpoints(), ", ")
	f.Run("get", "k", "--endpoints", spaced).Want(t, 0)
	f.Run("get", "k", "--endpoints", f.Endpoints()[0], "--endpoints", f.Endpoints()[1]).Want(t, 0)
	env := map[string]string{"KVCTL_ENDPOINTS": spaced}
	f.RunWith(func(a *cli.App) { a.Getenv = func(name string) string { return env[name] } }, "get", "k").Want(t, 0)
}

// TestTextAsItIsWritten: people read their own script in scans, tables and messages, and columns
// stand below each other.
func TestTextAsItIsWritten(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testTextAsItIsWritten)
}

func testTextAsItIsWritten(t *testing.T, f *clitest.Cluster) {
	const persian, hindi, family, accent = "می\u200cخواهم", "हिन्दी", "👨\u200d👩\u200d👧", "cafe\u0301"
	for _, k := range []string{persian, hindi, family, accent} {
		f.Run("put", k, k).Want(t, 0)
	}
	f.Run("put", "harm", "\x1b]0;title\a\u202e").Want(t, 0)
	r := f.Run("scan").Want(t, 0, `harm	"\x1b]0;title\a\u202e"`)
	for _, k := range []string{persian, hindi, family, accent} {
		if !strings.Contains(r.Stdout, k+"\t"+k+"\n") {
			t.Errorf("%s is missing in %s", k, r.Stdout)
		}
	}
	f.Run("get", persian+"?").Want(t, 3, `there is no key "`+persian+`?"`)

	var out strings.Builder
	table := display.NewTable("KEY", ">N")
	for _, k := range []string{family, "日本語", hindi, accent, "abcdef"} {
		table.Add(k, 1)
	}
	table.Write(&out)
	want := "KEY     N\n" + family + "      1\n日本語  1\n" + hindi + "   1\n" + accent + "    1\nabcdef  1\n"
	if out.String() != want {
		t.Errorf("a table is\n%swant\n%s", &out, want)
	}
	if got := display.Shortened([]byte("ab"+family+"cd"), 10); got != "ab… (22 B)" {
		t.Errorf("a joined emoji is cut: %s", got)
	}
}

// TestMissingNamespace: every command that takes -n says how to create the namespace.
func TestMissingNamespace(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3}, testMissingNamespace)
}

func testMissingNamespace(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "orders").Want(t, 0)
	rows := filepath.Join(t.TempDir(), "rows.tsv")
	if err := os.WriteFile(rows, []byte("k\tv\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	args := map[string]string{
		"kvctl put": "k v", "kvctl get": "k", "kvctl del": "k", "kvctl import": rows + " --format tsv", "kvctl export": "--format tsv",
		"kvctl ring describe": "k", "kvctl gc explain": "k", "kvctl bench": "--duration 10ms --records 2", "kvctl report aggregate": "--measure count", "kvctl ttl": "k", "kvctl incr": "k", "kvctl append": "k v", "kvctl lock": "k true",
		"kvctl transaction": clitest.File(t, "put k v"), "kvctl link pause": "us", "kvctl link resume": "us", "kvctl link rm": "us", "kvctl link reset": "us --keep both",
		"kvctl user grant": "alice read", "kvctl user revoke": "alice read", "kvctl role grant": "readers read", "kvctl role revoke": "readers read", "kvctl backup create": t.TempDir(),
		"kvctl compare": "redis://127.0.0.1:1",
	}
	f.Run("user", "add", "alice").Want(t, 0)
	f.Run("role", "add", "readers").Want(t, 0)
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
		if cmd.Flags().Lookup("namespace") == nil || cmd.Name() == "restore" || cmd.Name() == "add" && (cmd.Parent().Name() == "link" || cmd.Parent().Name() == "standby") { // these look elsewhere for it
			return
		}
		line := strings.Fields(strings.TrimPrefix(cmd.CommandPath(), "kvctl ") + " " + args[cmd.CommandPath()] + " -n")
		for name, want := range map[string]string{
			"nowhere": `there is no namespace "nowhere": create it with kvctl namespace create nowhere`,
			"order":   `there is no namespace "order": did you mean "orders"? If not, create it with kvctl namespace create order`,
		} {
			if r := f.Run(append(line, name)...); r.Code == 0 || !strings.Contains(r.Stderr, want) {
				t.Errorf("%v %s: exit code %d, %s", line, name, r.Code, r.Stderr)
			}
		}
	}
	visit((&cli.App{}).Root(&terminal.Terminal{}))
	if got := clitest.Decode(t, f.Run("get", "k", "-n", "nowhere", "-o", "json").Want(t, 3).Stderr); got["code"] != "NotFound" || got["details"].(map[string]any)["reason"] != "NAMESPACE_NOT_FOUND" {
		t.Errorf("%v", got)
	}
}
