package cli_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/sys/onceflag"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

func TestRepeatedFlag(t *testing.T) {
	config := t.TempDir()
	run := func(line string) clitest.Ran {
		return clitest.Run(t, func(a *cli.App) { a.ConfigDir = config }, strings.Fields(line)...)
	}
	run("backup create dir -n accounts -n default").Want(t, 2, "--namespace is given twice")
	run("ring apply --add node4 --add node5").Want(t, 2, "--add is given twice")
	run("--context a get k --context b").Want(t, 2, "--context is given twice")
	run("node drain node1 --wait --wait=false").Want(t, 2, "--wait is given twice")
	if r := run("get k --token secret1 --token secret2").Want(t, 2, "--token is given twice"); strings.Contains(r.Stderr, "secret") {
		t.Errorf("the error shows a token: %s", r.Stderr)
	}
	run("version -o json -o json --timeout 60s --timeout 60s").Want(t, 0)
	run("context add shop --endpoints kv1:7400 --endpoints kv2:7400").Want(t, 0)
	run("context ls").Want(t, 0, "kv1:7400", "kv2:7400")
}

// Every flag either keeps all of its values, or refuses a second one.
func TestNoFlagDropsAValue(t *testing.T) {
	seen := map[*pflag.Flag]bool{}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if seen[f] {
				return
			}
			seen[f] = true
			_ = f.Value.Set("1") // the flag may want another kind of value
			err := f.Value.Set("2")
			if _, refused := errors.AsType[*onceflag.RepeatedError](err); refused {
				return
			}
			if kept := f.Value.String(); err != nil || !strings.Contains(kept, "1,2") {
				t.Errorf("%s --%s 1 --%[2]s 2 has the value %s: %v", cmd.CommandPath(), f.Name, kept, err)
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(cli.Commands())
	if len(seen) < 200 {
		t.Errorf("only %d flags were found", len(seen))
	}
}
