package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func Schedule(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var every, keepFor time.Duration
	var keep int
	var except []string
	var pause, resume, off, continuous bool
	cmd := &cobra.Command{
		Use:   "schedule [TARGET]",
		Short: "Schedule regular backups, or show the schedule",
		Long: `Schedules regular backups, which the nodes make. Without arguments, the command shows the schedule
and the progress.

TARGET must be a directory that all nodes share, such as a network file system, or
s3://BUCKET/PREFIX. For S3, every node needs the credentials in its environment. To encrypt the
backups, give every node the key in its setting backup_key_file.

A backup counts as complete once another node has read back its manifest and a sample of its
records. Only then are older backups deleted.

--continuous enables point-in-time recovery: a node also writes the changes of the namespaces to the
target, every minute. kvctl backup restore --at can then restore a namespace to any point in time
since its oldest backup. This needs a feed with values in each namespace, so the flag turns on the
feeds that are missing.

The orchestrators' leader gives the work to one node at a time. If that node or the leader fails,
another one continues. --pause interrupts a running backup, and --resume continues it. The schedule
is part of the cluster settings (kvctl config show).`,
		Example: `  kvctl backup schedule s3://company/kvasir --every 24h --keep 14
  kvctl backup schedule /mnt/backups --continuous
  kvctl backup schedule --except logs,sessions
  kvctl backup schedule --pause`,
		RunE: func(cmd *cobra.Command, args []string) error {
			values := map[string]string{}
			if len(args) == 1 {
				values["backup.target"] = args[0]
			}
			changed := cmd.Flags().Changed
			for flag, v := range map[string]string{
				"every": every.String(), "keep": strconv.Itoa(keep), "keep-for": keepFor.String(), "except": cmp.Or(strings.Join(except, ","), "-"),
				"continuous": map[bool]string{false: "off", true: "on"}[continuous],
			} {
				if changed(flag) {
					values["backup."+strings.ReplaceAll(flag, "-", "_")] = v
				}
			}
			switch {
			case off && len(values) > 0:
				return terminal.Usagef("--off cannot be combined with anything else")
			case off:
				values["backup.target"], values["backup.paused"] = "-", "off"
			case pause:
				values["backup.paused"] = "on"
			case resume:
				values["backup.paused"] = "off"
			}
			t, err := cluster.Topology(cmd.Context())
			if err != nil {
				return err
			}
			if pause && t.Settings.Backup.Target == "" && len(args) == 0 {
				return errors.New("no backups are scheduled, so there is nothing to pause")
			}
			if continuous && t.Settings.Backup.Target == "" && len(args) == 0 {
				return errors.New("no backups are scheduled: name a target, as in kvctl backup schedule /mnt/backups --continuous")
			}
			for _, name := range except {
				if t.Namespace(name) == nil {
					term.Warn("there is no namespace %s to leave out", parse.Quote(name))
				}
			}
			var unarchived error
			if continuous { // first, so that the first backup is one that changes can be applied to
				if _, err := cluster.Leader().UpdateSettings(cmd.Context(), &adminv1.UpdateSettingsRequest{Values: values, DryRun: true}); err != nil {
					return err
				}
				unarchived = turnFeedsOn(cmd.Context(), term, cluster, t, strings.Split(cmp.Or(values["backup.except"], t.Settings.Backup.Except), ","))
			}
			if len(values) > 0 {
				if _, err := cluster.Leader().UpdateSettings(cmd.Context(), &adminv1.UpdateSettingsRequest{Values: values}); err != nil {
					return err
				}
			}
			if t, err = cluster.Topology(cmd.Context()); err != nil {
				return err
			}
			resp, err := cluster.Leader().ListOperations(cmd.Context(), &adminv1.ListOperationsRequest{})
			if err != nil {
				return err
			}
			for _, text := range view.Unarchived(t) {
				term.Warn("%s", text)
			}
			scheduled := scheduleOf(t.Settings.Backup, resp.GetBackup())
			return cmp.Or(term.Print(scheduled.doc(), scheduled.write), unarchived)
		},
	}
	l := cmd.Flags()
	l.Var(terminal.DurationFlag(&every, 0, time.Minute), "every", "how often a backup is made (default 24h)")
	l.Var(terminal.CountFlag(&keep, 0, 1<<20), "keep", "how many backups are kept, 0 for all (default 14)")
	l.Var(terminal.DurationFlag(&keepFor, 0, 0), "keep-for", "also keep all backups that are younger than this, for example 30d")
	l.StringSliceVar(&except, "except", nil, "namespaces that are left out")
	l.BoolVar(&continuous, "continuous", false, "also archive changes every minute; --continuous=false ends that")
	l.BoolVar(&pause, "pause", false, "make no backup until --resume")
	l.BoolVar(&resume, "resume", false, "end a pause")
	l.BoolVar(&off, "off", false, "make no more backups; those that exist remain")
	cmd.MarkFlagsMutuallyExclusive("pause", "resume", "off")
	return cmd
}

// scheduledBackups is the schedule of backups, with what the leader knows of them.
type scheduledBackups struct {
	topology.BackupSchedule
	status *adminv1.BackupStatus
}

func scheduleOf(s topology.BackupSchedule, b *adminv1.BackupStatus) *scheduledBackups {
	return &scheduledBackups{s, view.BackupsOf(s, b)}
}

func (d *scheduledBackups) doc() display.Object {
	b, p := d.status, d.status.GetProgress()
	var except any // null for none
	if d.Except != "" {
		except = strings.Split(d.Except, ",")
	}
	doc := display.Object{
		"target", d.Target, "every_ms", d.Every.Milliseconds(), "keep", d.Keep, "keep_for_ms", d.KeepFor.Milliseconds(), "except", except,
		"paused", d.Paused == topology.On, "newest", display.OptionalTime(b.GetNewestMs()), "failure,omitempty", b.GetFailure(),
		"cleanup_failure,omitempty", b.GetCleanupFailure(), // why old backups were not deleted
		// When a newer backup began that no other node has read back yet, and the node that made it.
		"unread,omitempty", display.OptionalTime(b.GetUnreadMs()), "unread_node,omitempty", b.GetUnreadNode(),
		"alone,omitempty", b.GetAlone(), // the node that made the newest backup and read it back itself, because no other node can
	}
	if d.Continuous == topology.On {
		doc = append(doc, "continuous", true, "archive", archiveDoc(b.GetArchive()))
	}
	if b.GetNode() == "" {
		return doc
	}
	return append(doc, "running", display.Object{
		"node", b.GetNode(), "records", p.GetRecords(), "bytes", p.GetBytes(), "total_bytes", p.GetTotalBytes(), "sent_bytes", p.GetSentBytes(),
		"left_ms", leftMs(b),
	})
}

// leftMs is how long the backup under way still takes, or 0 if that is not known.
func leftMs(b *adminv1.BackupStatus) uint64 {
	done, total := b.GetProgress().GetBytes(), b.GetProgress().GetTotalBytes()
	if done == 0 || total <= done {
		return 0
	}
	return (uint64(time.Now().UnixMilli()) - b.GetSinceMs()) * (total - done) / done
}

func (d *scheduledBackups) write(w io.Writer) {
	if d.Target == "" {
		fmt.Fprintln(w, "no backups are scheduled")
		return
	}
	keep := "all are kept"
	if d.Keep > 0 {
		if keep = display.Plural(d.Keep, "backup") + " are kept"; d.Keep == 1 {
			keep = "1 backup is kept"
		}
		if d.KeepFor > 0 {
			keep += ", and all of the last " + display.DurationText(d.KeepFor)
		}
	}
	b := d.status
	fmt.Fprintf(w, "a backup to %s every %s; %s\n", d.Target, display.DurationText(d.Every), keep)
	if d.Except != "" {
		fmt.Fprintf(w, "without %s\n", strings.ReplaceAll(d.Except, ",", ", "))
	}
	if b.GetNewestMs() != 0 {
		fmt.Fprintf(w, "the newest one began at %s\n", display.LocalTime(b.GetNewestMs()))
	}
	if b.GetAlone() != "" {
		fmt.Fprintln(w, view.AloneText(b))
	}
	if b.GetUnreadMs() != 0 {
		fmt.Fprintf(w, "%s began the newest backup at %s; it does not count until another node has read it back\n",
			b.GetUnreadNode(), display.LocalTime(b.GetUnreadMs()))
	}
	if why := b.GetCleanupFailure(); why != "" {
		fmt.Fprintf(w, "the last backup could not delete all old ones and free their space: %s\n", why)
	}
	switch {
	case d.Paused == topology.On:
		fmt.Fprintln(w, "paused: kvctl backup schedule --resume ends the pause")
		return
	case b.GetNode() != "":
		p, of := b.GetProgress(), ""
		if p.GetTotalBytes() > 0 {
			of = fmt.Sprintf(" of about %s, %s left", display.SizeText(p.GetTotalBytes()), display.MillisText(leftMs(b)))
		}
		fmt.Fprintf(w, "%s is making a backup: %s read%s; %s sent\n", b.GetNode(), display.SizeText(p.GetBytes()), of, display.SizeText(p.GetSentBytes()))
	}
	if b.GetFailure() != "" {
		fmt.Fprintf(w, "the last attempt failed: %s\n", b.GetFailure())
	}
	d.writeArchive(w)
}

// turnFeedsOn gives each namespace of a continuous schedule a feed with values.
func turnFeedsOn(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, t *topology.Topology, except []string) (failures error) {
	for _, ns := range t.Namespaces {
		if backup.HasMoments(&ns) || backup.Unfinished(ns.Name) || slices.Contains(except, ns.Name) {
			continue
		}
		if ns.HasStandbyView() {
			term.Sayf("namespace %s is a standby, so it gets backups but no archive of changes: archive its primary", ns.Name)
			continue
		}
		if changed, err := backup.TurnFeedOn(ctx, cluster.Leader(), &ns, topology.ArchiveFeed); err != nil {
			failures = errors.Join(failures, fmt.Errorf("the schedule is set, but does not archive namespace %s: %w", ns.Name, err))
		} else {
			term.Sayf("namespace %s now keeps its changes for %s, so that they can be archived", ns.Name, display.DurationText(changed.Feed.Keep))
		}
	}
	return failures
}

func archiveDoc(a *adminv1.ArchiveStatus) display.Object {
	return display.Object{
		"node,omitempty", a.GetNode(), "failure,omitempty", a.GetFailure(), "lag_ms", a.GetLagMs(),
		"namespaces", topology.Convert(a.GetNamespaces(), func(ns *adminv1.ArchivedNamespace) display.Object {
			return display.Object{
				"name", ns.GetName(), "from", display.OptionalTime(ns.GetFromMs()), "until", display.OptionalTime(ns.GetUntilMs()),
				"gap,omitempty", ns.GetGap(), "failure,omitempty", ns.GetFailure(),
			}
		}),
	}
}

func (d *scheduledBackups) writeArchive(w io.Writer) {
	a := d.status.GetArchive()
	switch {
	case d.Continuous == topology.Off || d.Paused == topology.On:
		return
	case a.GetNode() != "":
		fmt.Fprintf(w, "%s archives changes every minute\n", a.GetNode())
	case d.status.GetNewestMs() == 0 && d.status.GetUnreadMs() == 0:
		fmt.Fprintln(w, "changes are archived every minute, from the first backup on")
	default:
		fmt.Fprintln(w, "changes are archived every minute, and the leader is looking for a node to do it")
	}
	for _, ns := range a.GetNamespaces() {
		if ns.GetUntilMs() == 0 {
			fmt.Fprintf(w, "namespace %s cannot be restored to a recent point in time yet\n", ns.GetName())
		} else {
			fmt.Fprintf(w, "namespace %s can be restored to any point in time from %s until %s\n",
				ns.GetName(), fromText(int64(ns.GetFromMs())), display.LocalTime(ns.GetUntilMs()))
		}
		if ns.GetGap() != "" {
			fmt.Fprintf(w, "  its archive has a gap, because %s: kvctl backup ls shows the points in time before it\n", ns.GetGap())
		}
		if ns.GetFailure() != "" {
			fmt.Fprintf(w, "  the last attempt failed: %s\n", ns.GetFailure())
		}
	}
	if a.GetFailure() != "" {
		fmt.Fprintf(w, "the last attempt to archive changes failed: %s\n", a.GetFailure())
	}
}
