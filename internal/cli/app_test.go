package cli_test

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
)

// TestHelp: every command says what it does and shows how.
func TestHelp(t *testing.T) {
	a := &cli.App{}
	builtIn := func(cmd *cobra.Command) bool {
		return strings.HasPrefix(cmd.CommandPath(), "kvctl completion") || strings.HasPrefix(cmd.CommandPath(), "kvctl help")
	}
	var visit func(cmd *cobra.Command)
	visit = func(cmd *cobra.Command) {
		if builtIn(cmd) {
			return
		}
		if cmd.Short == "" || cmd.Example == "" {
			t.Errorf("%s: Short is %q, Example is %q", cmd.CommandPath(), cmd.Short, cmd.Example)
		}
		if !strings.HasPrefix(strings.TrimSpace(cmd.Example), "kvctl") && !strings.HasPrefix(strings.TrimSpace(cmd.Example), "zcat") {
			t.Errorf("%s: the example is no command: %s", cmd.CommandPath(), cmd.Example)
		}
		for line := range strings.Lines(cmd.Long + "\n" + cmd.Example) {
			if len([]rune(line)) > 101 {
				t.Errorf("%s: a long line in the help text: %s", cmd.CommandPath(), line)
			}
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Usage == "" {
				t.Errorf("%s --%s is not explained", cmd.CommandPath(), f.Name)
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(a.Root(&terminal.Terminal{}))
	for _, args := range []string{"", "--help", "namespace", "import --help"} {
		clitest.Run(t, func(*cli.App) {}, strings.Fields(args)...).Want(t, 0, "Usage:")
	}
	clitest.Run(t, func(*cli.App) {}, "clustr").Want(t, 2, `did you mean "cluster"?`)
	clitest.Run(t, func(*cli.App) {}, "pt").Want(t, 2, `did you mean "gc", "get", "put" or "ttl"?`)
	if got := display.Alternatives([]string{"a", "b", "c"}); got != `"a", "b" or "c"` {
		t.Errorf("alternatives are written %s", got)
	}
	clitest.Run(t, func(*cli.App) {}, "node", "stats").Want(t, 2, `did you mean "status"?`)
}
