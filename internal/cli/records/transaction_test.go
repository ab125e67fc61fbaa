package records_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestTransaction(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testTransaction)
}

func testTransaction(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "bank", "--conditional").Want(t, 0)
	run := func(lines string, args ...string) clitest.Ran {
		return f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(lines) }, append([]string{"transaction", "-n", "bank"}, args...)...)
	}
	file := clitest.File(t, "\ufeff# saved by Notepad\r\ncheck zoe --if-absent\r\nput zoe 100\r\n\r\nput 'a note' \"-two words\" --ttl 1h\r\nput -- --flag x\r\n")
	f.Run("transaction", file, "-n", "bank").Want(t, 0, "check zoe: the condition was met", "put zoe: version ")
	f.Run("get", "a note", "-n", "bank").Want(t, 0, "-two words")
	f.Run("get", "-n", "bank", "--", "--flag").Want(t, 0, "x")
	run(`put path "C:\dir \"x\" \\"'\n'`).Want(t, 0)
	f.Run("get", "path", "-n", "bank").Want(t, 0, `C:\dir "x" \\n`)
	if r := run("incr zoe -30\nincr bob 30", "--trace").Want(t, 0, `key "bob": at version`, "the transaction has taken effect", "carried out"); r.Stdout != "incr zoe: 70\nincr bob: 30\n" {
		t.Errorf("the results are %q", r.Stdout)
	}
	if doc := clitest.Decode(t, run("incr bob\nappend log ab\ndel x", "-o", "json").Want(t, 0).Stdout); doc["results"].([]any)[0].(map[string]any)["value"] != 31.0 {
		t.Errorf("document %v", doc)
	}
	failed := clitest.Decode(t, run("incr zoe -30\n\ndelete bob --if-absent", "-o", "json").Want(t, 5, `line 3: key \"bob\"`).Stderr)
	if details := failed["details"].(map[string]any); details["reason"] != "CONDITION_FAILED" || details["value"] != "31" {
		t.Errorf("details %v", details)
	}
	for lines, want := range map[string]string{
		"":                               "no operations",
		"incr zoe\nget bob":              "line 2: unknown operation",
		"put zoe two words":              "want put KEY VALUE",
		"put zoe 'open":                  "quotation",
		"incr zoe many":                  "whole number",
		"check zoe":                      "a check needs",
		"delete zoe --ttl 1h":            "unknown flag",
		"put zoe 1 --if-version 7":       "milliseconds.counter@incarnation",
		"put zoe 1\nput zoe 2":           `line 2: key "zoe": it is named twice`,
		"put x 1\ncheck x --if-present":  "put the check first",
		"del x --if-absent --if-present": "if-absent",
	} {
		run(lines).Want(t, 2, want)
	}
	f.Run("transaction", file).Want(t, 1, "kvctl namespace set default --redis")
	f.Run("transaction", "nowhere.txt").Want(t, 2, "nowhere.txt")
	f.Run("get", "zoe", "-n", "bank").Want(t, 0, "70")
}
