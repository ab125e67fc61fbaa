package backups

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func Delete(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f, keep := &backupFlags{}, 0
	cmd := &cobra.Command{
		Use:   "delete TARGET [BACKUP...]",
		Short: "Delete backups",
		Long: `Deletes backups, and what no other backup needs. With --keep, each namespace keeps so many of its
newest backups, and the others are deleted. Damaged backups do not count: the command reads a sample
of each one that it keeps. For a namespace that was dropped, later backups of everything count, too.

Space that was written less than a day ago is freed by a later delete, because an interrupted backup
may go on with it. The command needs no cluster.`,
		Example: `  kvctl backup delete /mnt/backups 20261222-101500-k3v9qd
  kvctl backup delete /mnt/backups --keep 14`,
		RunE: func(cmd *cobra.Command, args []string) error {
			ids := args[1:]
			if (keep > 0) == (len(ids) > 0) {
				return terminal.Usagef("want either backups or --keep")
			}
			r, err := f.open(cmd.Context(), cluster.Getenv, args[0], "")
			if err != nil {
				return err
			}
			if keep > 0 {
				all, err := r.Backups(cmd.Context())
				if err != nil {
					return fmt.Errorf("nothing was deleted: %w\nTo delete a damaged backup, pass its name instead of --keep", err)
				}
				old, damage, err := r.Obsolete(cmd.Context(), all, keep, 0, time.Now())
				if err != nil {
					return fmt.Errorf("nothing was deleted: %w", err)
				}
				if damage != nil {
					term.Warn("damaged backups do not count as kept: %s", damage)
				}
				ids = append(ids, old...)
			}
			freed, err := r.Delete(cmd.Context(), ids, time.Now())
			if err != nil {
				return err
			}
			return term.PrintLine(display.Object{"deleted", ids, "freed_bytes", freed},
				"deleted %s and freed %s", display.Plural(len(ids), "backup"), display.SizeText(freed))
		},
	}
	f.add(cmd)
	cmd.Flags().IntVar(&keep, "keep", 0, "delete all but so many of the newest of each namespace")
	return cmd
}
