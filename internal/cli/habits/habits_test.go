package habits_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/habits"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// TestHabits: what other tools call a command leads to the one of kvctl that does it.
func TestHabits(t *testing.T) {
	for typed, want := range map[string]string{
		"keys":                     "there is no command \"kvctl keys\": to list keys, type `kvctl scan --keys-only`",
		"keys user:*":              "type `kvctl scan --keys-only user:`",
		"ls a;b -n orders":         "type `kvctl scan --keys-only 'a;b' -n orders`",
		"keys --limit 3 it's":      `type ` + "`kvctl scan --keys-only --limit 3 'it'\\''s'`",
		"keys \x1b[31m":            "type `kvctl scan --keys-only`",
		"status --watch":           "type `kvctl cluster status`",
		"-o table info":            "type `kvctl cluster status`",
		"member list":              "type `kvctl node ls`",
		"endpoint health":          "type `kvctl health`",
		"endpoint status -w table": "type `kvctl cluster status`",
		"kv get k":                 "type `kvctl get k`",
		"cluster nodes":            "type `kvctl node ls`",
		"node describe node1":      "type `kvctl node status node1`",
		"config get replace_after": "type `kvctl config show`",
		"subscribe user/1":         "there is no command \"kvctl subscribe\": to see the changes of keys as they happen, type `kvctl watch user/1`",
		"txn -i":                   "to change several keys atomically, type `kvctl transaction FILE`",
		"INCR visits":              "there is no command \"kvctl INCR\": write it in lower case, `kvctl incr`",
		"incrby visits 5":          "to add to a number, type `kvctl incr KEY NUMBER`",
		"SET k v":                  "write it in lower case, `kvctl set`",
		"KEYS *":                   "type `kvctl scan --keys-only`",
		"expire session 60":        "type `kvctl ttl session 60s`",
		"describe node node1":      "type `kvctl node status node1`",
		"create namespace foo":     "there is no command \"kvctl create namespace\": type `kvctl namespace create foo`",
		"create user alice":        "type `kvctl user add alice`",
		"drop table orders":        "type `kvctl namespace drop orders`",
		"list namespaces":          "type `kvctl namespace ls`",
		"drain node node1":         "type `kvctl node drain node1`",
		"get --prefix user/":       "unknown flag: --prefix: to list records, type `kvctl scan PREFIX`",
		"get k -w json":            "to choose the format of the output, use -o json",
		"put k v --tll 5s":         "unknown flag: --tll: did you mean --ttl?",
		"doctor":                   "type `kvctl health`",
		"demo":                     "type `kvctl dev`",
		"ui":                       "type `kvctl console`",
		"mget a b":                 "type `kvctl get a b`",
		"dev logs node1":           "type `kvctl dev status`",
		"get a --json":             "unknown flag: --json: to choose the format of the output, use -o json",
		"get a --host db":          "use --endpoints HOST:PORT",
		"put k v --ex 60":          "use --ttl 60s",
		"scan --count":             "type `kvctl report count`",
		"dell k":                   "there is no command \"kvctl dell\": did you mean \"dev\"?",
		"help nonsense":            "there is no command \"kvctl nonsense\"",
		"help ring aply":           "there is no command \"kvctl ring aply\": did you mean \"apply\"?",
		"nonsense --bogus":         "there is no command \"kvctl nonsense\": see `kvctl --help`",
		"--bogus":                  "unknown flag: --bogus",
	} {
		r := clitest.Run(t, func(*cli.App) {}, strings.Fields(typed)...).Want(t, 2, want)
		if strings.Count(r.Stderr, "\n") != 1 || r.Stdout != "" {
			t.Errorf("%s: more is said: %s%s", typed, r.Stdout, r.Stderr)
		}
	}
	for typed, h := range habits.Known {
		cmd, rest, err := (&cli.App{}).Root(&terminal.Terminal{}).Find(strings.Fields(strings.TrimSuffix(h.Instead, habits.TypedArgs)))
		if err != nil || cmd.Name() == "kvctl" || cmd.HasSubCommands() && cmd.Name() != "dev" && cmd.Name() != "watch" {
			t.Errorf("%s leads to %q, which is no command: %v", typed, h.Instead, err)
		}
		for _, word := range rest {
			if name, isFlag := strings.CutPrefix(word, "--"); isFlag && cmd.Flag(name) == nil {
				t.Errorf("%s leads to %q, which has no flag %s", typed, h.Instead, word)
			}
		}
		if cmd, _, err := (&cli.App{}).Root(&terminal.Terminal{}).Find(strings.Fields(typed)); err == nil && !cmd.HasSubCommands() {
			t.Errorf("%s is a command itself: %s", typed, cmd.CommandPath())
		}
	}
}

func TestAliases(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testAliases)
}

func testAliases(t *testing.T, f *clitest.Cluster) {
	f.Run("get", "nodes").Want(t, 3, "there is no key \"nodes\": to list the nodes, type `kvctl node ls`")
	f.Run("set", "k", "v", "EX", "60").Want(t, 2, `unexpected argument "EX": for a record that expires, use --ttl 60s`)
	f.Run("set", "k", "v").Want(t, 0)
	f.Run("remove", "k").Want(t, 0)
	f.Run("ns", "list").Want(t, 0, "default")
	f.Run("ns", "add", "x").Want(t, 0, "created namespace x")
	f.Run("namespace", "describe", "x").Want(t, 0, "reads are")
	f.Run("node", "list").Want(t, 0, "node1")
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		names := map[string]bool{}
		for _, sub := range cmd.Commands() {
			for _, name := range append([]string{sub.Name()}, sub.Aliases...) {
				if names[name] {
					t.Errorf("%s %s stands for two commands", cmd.CommandPath(), name)
				}
				names[name] = true
			}
			visit(sub)
		}
	}
	visit((&cli.App{}).Root(&terminal.Terminal{}))
}

func TestHelpCommand(t *testing.T) {
	for _, words := range []string{"", "put", "ring", "ring apply", "get greeting"} {
		args := strings.Fields(words)
		command := args
		if words == "get greeting" {
			command = args[:1]
		}
		want := clitest.Run(t, func(*cli.App) {}, append(slices.Clone(command), "--help")...).Want(t, 0).Stdout
		if got := clitest.Run(t, func(*cli.App) {}, append([]string{"help"}, args...)...).Want(t, 0).Stdout; got != want {
			t.Errorf("kvctl help %s prints\n%s\nwant\n%s", words, got, want)
		}
	}
}

func TestVersionFlag(t *testing.T) {
	want := clitest.Run(t, func(*cli.App) {}, "version").Want(t, 0, "kvctl v0-test (").Stdout
	for _, flag := range []string{"--version", "-v"} {
		if got := clitest.Run(t, func(*cli.App) {}, flag).Want(t, 0).Stdout; got != want {
			t.Errorf("%s prints %q, want %q", flag, got, want)
		}
	}
	if doc := clitest.Decode(t, clitest.Run(t, func(*cli.App) {}, "--version", "-o", "json").Want(t, 0).Stdout); doc["software"] != "v0-test" {
		t.Errorf("document %v", doc)
	}
}
