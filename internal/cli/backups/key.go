package backups

import (
	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
)

func Key(term *terminal.Terminal, _ *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "key",
		Short: "Create a key for encrypted backups",
		Long: `Prints a new key for encrypted backups. Keep the key secret and in a safe place, apart from the
backups: without it nobody can read them. The encryption tool age can read the key, too. If the
output is a file that all users can read, the command first changes the file's mode to 600.`,
		Example: `  kvctl backup key > backup.key
  kvctl backup create /mnt/backups --key-file backup.key`,
		RunE: func(*cobra.Command, []string) error {
			if err := term.ProtectStdout(); err != nil {
				return err
			}
			text, err := backup.NewKey()
			if err != nil {
				return err
			}
			_, err = term.Stdout.Write([]byte(text))
			return terminal.WriteError(err)
		},
	}
}
