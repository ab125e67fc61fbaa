package backups

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func Verify(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &backupFlags{}
	return f.add(&cobra.Command{
		Use:   "verify TARGET [BACKUP]",
		Short: "Read a backup, and check every record",
		Long: `Reads a whole backup, by default the newest one, and checks that no record is damaged. The command
also reads the archived changes that follow the backup. It needs no cluster.`,
		Example: `  kvctl backup verify /mnt/backups`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r, m, err := f.openBackup(cmd.Context(), cluster, args)
			if err != nil {
				return err
			}
			doc, p := backupDocOf(m), &backup.Progress{}
			bar := terminal.StartBackupProgress(term, "reading", doc.Bytes, p)
			_, err = r.Verify(cmd.Context(), m, p)
			bar.End()
			advice := adviceOnDamage(err)
			if err != nil && advice == "" {
				return err
			}
			// So that no older backup is deleted in favor of a damaged one.
			if unnoted := r.NoteDamage(cmd.Context(), m.ID, err); unnoted != nil {
				term.Warn("%s", unnoted)
			}
			if err != nil {
				return fmt.Errorf("%w%s", err, advice)
			}
			changes, err := verifyChanges(cmd.Context(), r, m)
			if err != nil {
				return fmt.Errorf("backup %s is whole, but not all points in time after it can be restored: %w", m.ID, err)
			}
			if changes > 0 {
				term.Sayf("read %s that followed the backup, and found no damage", display.Plural(changes, "archived change"))
			}
			if err := incomplete("the files are intact, but the backup is incomplete", doc.Shortfalls); err != nil {
				return err
			}
			return term.PrintLine(doc, "backup %s is whole: %s (%s), read in %s",
				m.ID, display.Plural(doc.Records, "record"), display.SizeText(doc.Bytes), display.DurationText(time.Since(bar.Start)))
		},
	})
}

// adviceOnDamage returns what to do about a damaged backup, or "" if an error has another reason.
func adviceOnDamage(err error) string {
	if errors.Is(err, backup.ErrDamaged) || errors.Is(err, backup.ErrNoFile) {
		return "\nkvctl backup create --full makes a new backup that uses no file of earlier ones"
	}
	return ""
}
