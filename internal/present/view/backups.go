package view

import (
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// maxArchiveLag is how far the archive may be behind before kvctl health says so. The alert KvasirArchiveBehind has the same limit.
const maxArchiveLag = 10 * time.Minute

// BackupsOf returns what the leader says about the backups of a schedule. That is nil if it has not looked at a new target yet.
func BackupsOf(s topology.BackupSchedule, b *adminv1.BackupStatus) *adminv1.BackupStatus {
	if b.GetTarget() != s.Target {
		return nil
	}
	return b
}

// AloneText says what it means that no other node has read the newest backup.
func AloneText(b *adminv1.BackupStatus) string {
	return fmt.Sprintf("no other node than %s, which has made the newest backup, has read it back: "+
		"make sure that the backups outlive its machine", b.GetAlone())
}

// BackupProblems says what is wrong with the regular backups. A pause is no failure, but people may forget it.
func BackupProblems(t *topology.Topology, b *adminv1.BackupStatus, now time.Time) []string {
	s := t.Settings.Backup
	b, out := BackupsOf(s, b), []string{}
	switch age := now.Sub(time.UnixMilli(int64(b.GetNewestMs()))); {
	case s.Target == "":
		return out
	case s.Paused == topology.On:
		out = append(out, "regular backups are paused: kvctl backup schedule --resume ends the pause")
	case b.GetFailure() != "":
		out = append(out, "the last regular backup failed: "+b.GetFailure())
	case b.GetNewestMs() != 0 && age > 2*s.Every:
		out = append(out, fmt.Sprintf("the newest backup began %s ago, and one is due every %s: kvctl backup schedule shows the progress",
			display.DurationText(age), display.DurationText(s.Every)))
	}
	if b.GetAlone() != "" {
		out = append(out, AloneText(b))
	}
	if lag := display.Millis(b.GetArchive().GetLagMs()); s.Paused != topology.On && lag > maxArchiveLag {
		out = append(out, fmt.Sprintf("the archive of changes is %s behind: kvctl backup schedule shows the reason", display.DurationText(lag)))
	}
	if a := b.GetArchive(); s.Paused != topology.On {
		if a.GetFailure() != "" {
			out = append(out, "the last attempt to archive changes failed: "+a.GetFailure())
		}
		for _, ns := range a.GetNamespaces() {
			if ns.GetFailure() != "" {
				out = append(out, fmt.Sprintf("the changes of namespace %s cannot be archived: %s", ns.GetName(), ns.GetFailure()))
			}
		}
	}
	return append(out, Unarchived(t)...)
}

// Unarchived names the namespaces that a continuous schedule backs up, but cannot archive.
func Unarchived(t *topology.Topology) (out []string) {
	for _, ns := range t.Namespaces {
		if t.Settings.Backup.Archives(ns.Name) && (!ns.Feed.On() || ns.Feed.KeysOnly) {
			out = append(out, fmt.Sprintf("namespace %s has no feed with values, so its changes are not archived: "+
				"run kvctl namespace set %[1]s --feed 24h --feed-values", ns.Name))
		}
	}
	return out
}
