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
		Long: `Deletes backups, and the files that no other backup needs. The command needs no cluster.

With --keep N, each namespace keeps its N newest backups, and the older ones are deleted. Damaged
backups do not count towards N: the command reads a sample of each backup that it keeps. For a
namespace that was dropped, later backups of all namespaces count, too.

Files that were written less than a day ago are freed only by a later delete, because an interrupted
backup may still continue with them.`,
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
	cmd.Flags().IntVar(&keep, "keep", 0, "keep this many of the newest backups of each namespace, and delete the others")
	return cmd
}
