package backups

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func Ls(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &backupFlags{}
	return f.add(&cobra.Command{
		Use:   "ls TARGET",
		Short: "List the backups of a target, the oldest first",
		Long: `Lists the backups of a target, the oldest first. SENT is the amount of data that was written for
each backup. If the target has archived changes, a second table shows the points in time to which
each namespace can be restored. The command needs no cluster.`,
		Example: `  kvctl backup ls /mnt/backups
  kvctl backup ls s3://company/kvasir -o json`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r, err := f.open(cmd.Context(), cluster.Getenv, args[0], "")
			if err != nil {
				return err
			}
			all, damaged := r.Backups(cmd.Context())
			docs, err := describeBackups(cmd.Context(), r, all...)
			if err != nil {
				return err
			}
			windows, err := r.Windows(cmd.Context(), all)
			if err != nil {
				return err
			}
			addWindows(docs, windows)
			t := display.NewTable("BACKUP", "BEGAN", ">RECORDS", ">SIZE", ">SENT", "NAMESPACES")
			for _, d := range docs {
				names := topology.Convert(d.Namespaces, func(n backupNamespaceDoc) string {
					if n.Regions != nil {
						return fmt.Sprintf("%s (only %s)", n.Name, strings.Join(n.Regions, " and "))
					}
					return n.Name
				})
				for _, f := range d.Failed {
					names = append(names, f.Namespace+" (FAILED)")
				}
				t.Add(d.ID, display.LocalTime(d.Began.UnixMilli()), display.CountText(d.Records), display.SizeText(d.Bytes), display.SizeText(d.Sent), strings.Join(names, ", "))
			}
			if err := term.Print(docs, func(w io.Writer) {
				t.Write(w)
				writeWindows(w, windows)
			}); err != nil {
				return err
			}
			return damaged
		},
	})
}

func Show(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &backupFlags{}
	return f.add(&cobra.Command{
		Use:   "show TARGET [BACKUP]",
		Short: "Show the namespaces of a backup",
		Long: `Shows what a backup contains of each namespace. Without BACKUP, it shows the newest backup. The
command needs no cluster.`,
		Example: `  kvctl backup show /mnt/backups`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r, m, err := f.openBackup(cmd.Context(), cluster, args)
			if err != nil {
				return err
			}
			docs, err := describeBackups(cmd.Context(), r, m)
			if err != nil {
				return err
			}
			doc := docs[0]
			return term.Print(doc, func(w io.Writer) {
				display.Fields(w, "backup", doc.ID, "cluster", r.Cluster(), "began", display.LocalTime(doc.Began.UnixMilli()),
					"took", display.DurationText(doc.Ended.Sub(doc.Began)), "sent", display.SizeText(doc.Sent),
					"read back by", cmp.Or(strings.Join(doc.ReadBackBy, ", "), "nobody yet"))
				t := display.NewTable("NAMESPACE", ">RECORDS", ">SIZE")
				for _, ns := range doc.Namespaces {
					t.Add(ns.Name, display.CountText(ns.Records), display.SizeText(ns.Bytes))
				}
				t.Write(w)
				display.Lines(w, doc.Shortfalls)
				for _, ns := range doc.Namespaces {
					if !ns.Moment.IsZero() {
						fmt.Fprintf(w, "the backup has namespace %s as it was at %s\n", ns.Name, momentText(ns.Moment))
					}
				}
			})
		},
	})
}
