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
	if needsConditional(cmd) {
		name += " --redis"
	}
	return fmt.Errorf("%w: %screate it with kvctl namespace create %s", err, meant, name)
}

// needsConditional reports whether only a conditional namespace supports what a command was asked to do.
func needsConditional(cmd *cobra.Command) bool {
	flags := cmd.Flags()
	return cmd.Name() == "incr" || cmd.Name() == "append" ||
		flags.Changed("if-absent") || flags.Changed("if-present") || flags.Changed("if-version")
}
