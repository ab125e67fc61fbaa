package cli_test

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func onTerminal(a *cli.App) { a.Terminal, a.ErrTerminal = true, true }

func TestNothingStoredControlsTheTerminal(t *testing.T) {
	slow.Test(t)
	clitest.Simulate(t, sim.Config{Nodes: 3, Reporting: 1}, testNothingStoredControlsTheTerminal)
}

func testNothingStoredControlsTheTerminal(t *testing.T, f *clitest.Cluster) {
	const controls, reversed = "\x1b\a\x7f\u009b\u202e", "MARK\u202e"
	const text = "MARK" + controls
	harmless := func(code int, args ...string) {
		t.Helper()
		r := f.RunWith(onTerminal, args...).Want(t, code, "MARK")
		shown := strings.ReplaceAll(r.Stdout+r.Stderr, terminal.ClearLine, "")
		if strings.ContainsAny(shown, controls) || !utf8.ValidString(shown) {
			t.Errorf("kvctl %q writes %q", args, shown)
		}
	}
	f.Run("namespace", "set", "default", "--feed", "1h", "--reporting", "degrade").Want(t, 0)
	time.Sleep(time.Minute) // in virtual time, until the feed and the copies for reports have begun
	f.Run("put", text, text).Want(t, 0)
	f.Run("put", "reversed", reversed).Want(t, 0)
	f.Run("put", "doc", `{"name":"MARK\u001b\u009b\u202e"}`).Want(t, 0)
	clitest.Alter(f, func(r *adminv1.GetSlowRequestsResponse) error {
		r.Requests = []*adminv1.SlowRequest{{TookUs: 1e6, Command: text, Key: []byte(text), User: text, Address: text}}
		return nil
	})
	for _, format := range []string{"table", "json", "yaml"} {
		harmless(0, "get", text, "-o", format)
		harmless(0, "scan", "-o", format)
		harmless(0, "watch", "--from", "30s", "--until", "now", "-o", format)
		harmless(0, "report", "scan", "-o", format)
		harmless(0, "report", "aggregate", "--prefix", "doc", "--by", "name", "--measure", "count", "-o", format)
		harmless(0, "slow", "-o", format)
		harmless(3, "get", text+"?", "-o", format)
		harmless(1, "import", text, "-o", format)
	}
	for _, format := range []string{"csv", "tsv", "jsonl"} {
		harmless(0, "export", "--format", format)
	}
	f.Run("put", "binary", "MARK\x9b\xe2").Want(t, 0)
	harmless(0, "get", "binary")

	for _, format := range []string{"json", "yaml"} { // JSON is YAML, too
		for key, want := range map[string]string{text: text, "reversed": reversed} {
			var doc struct{ Value string }
			shown := f.RunWith(onTerminal, "get", key, "-o", format).Want(t, 0).Stdout
			if err := yaml.Unmarshal([]byte(shown), &doc); err != nil || doc.Value != want {
				t.Errorf("the document %q has the value %q, %v; want %q", shown, doc.Value, err, want)
			}
		}
	}
	toPipe := func(a *cli.App) { a.ErrTerminal = true }
	if got := f.RunWith(toPipe, "get", text).Want(t, 0).Stdout; got != text {
		t.Errorf("a pipe gets %q, want %q", got, text)
	}
	f.RunWith(toPipe, "export", "--format", "csv", "--prefix", "MARK").Want(t, 0, text)
}
