package connect

import (
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

// NewCommand is a function that returns a command.
type NewCommand func(*terminal.Terminal, *Connection) *cobra.Command

// Parent returns a command that only has others below it.
func Parent(name, short, long, example string, below ...NewCommand) NewCommand {
	return func(term *terminal.Terminal, cluster *Connection) *cobra.Command {
		cmd := &cobra.Command{Use: name, Short: short, Long: long, Example: example}
		for _, sub := range below {
			cmd.AddCommand(sub(term, cluster))
		}
		return cmd
	}
}
