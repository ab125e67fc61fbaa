package cli

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// withNamespaceAdvice adds to the error of a missing namespace how to create it, and which existing one was
// probably meant. It applies to commands that have the flag -n.
func withNamespaceAdvice(cluster *connect.Connection, cmd *cobra.Command, err error) error {
	flag := cmd.Flags().Lookup("namespace")
	if flag == nil || !terminal.LacksNamespace(err, flag.Value.String()) {
		return err
	}
	// The flag may be a list, and a bench without it copies the settings of the default.
	name, meant := cmp.Or(kverror.AsError(err).Details["namespace"], flag.Value.String(), topology.DefaultNamespace), ""
	if t, terr := cluster.Topology(context.WithoutCancel(cmd.Context())); terr == nil {
		if like := parse.Nearest(name, namespaceNames(t)); like != "" {
			meant = fmt.Sprintf("did you mean %q? If not, ", like)
		}
	}
	if name = parse.ShellWord(name); !needsPlain(cmd) {
		name += " --redis"
	}
	return fmt.Errorf("%w: %screate it with kvctl namespace create %s", err, meant, name)
}

// needsPlain reports whether only a plain namespace may do for a command.
func needsPlain(cmd *cobra.Command) bool {
	return cmd.Flags().Changed("w") || cmd.Name() == "bench" || cmd.HasParent() && cmd.Parent().Name() == "link"
}
