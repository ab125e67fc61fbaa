package terminal

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// ArgsOf checks arguments against a usage line such as "describe KEY [NODE]".
func ArgsOf(use string) cobra.PositionalArgs {
	names := strings.Fields(use)[1:]
	required := 0
	for required < len(names) && !strings.HasPrefix(names[required], "[") {
		required++
	}
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < required {
			return fmt.Errorf("%s is missing: usage: %s", strings.TrimSuffix(names[len(args)], "..."), cmd.UseLine())
		}
		if len(args) > len(names) && !strings.HasSuffix(use, "...") {
			return fmt.Errorf("unexpected argument %s: usage: %s", parse.Quote(args[len(names)]), cmd.UseLine())
		}
		return nil
	}
}
