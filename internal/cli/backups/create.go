package backups

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func Create(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f, names, rate, full, reachable := &backupFlags{}, "", backup.DefaultRate, false, false
	cmd := &cobra.Command{
		Use:   "create TARGET",
		Short: "Back up namespaces",
		Long: `Backs up all namespaces, or those that -n names. The backup contains every write that was
acknowledged before it began, and possibly later ones.

If a namespace has a feed (a log of its changes), its backup is a consistent snapshot: it contains
each transaction completely or not at all. The backups of other namespaces are not snapshots. If a
namespace has copies on reporting nodes, the command reads these copies, so that the data nodes get
no load.

At the end, the command reads a sample of the backup back. If the command is interrupted, run it
again: data that is already in the target is not sent again.

If a namespace cannot be read, the backup contains the other namespaces, and the command fails.
While a region is cut off, --reachable reads such a namespace in the other regions, and marks the
backup accordingly. If large collections of a namespace change during the backup, the command turns
on the namespace's feed, and reads the namespace again.`,
		Example: `  kvctl backup create /mnt/backups
  kvctl backup create s3://company/kvasir -n orders,users --key-file backup.key`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if rate == 0 {
				return terminal.Usagef("--rate is 0: want at least 1 byte a second")
			}
			t, err := cluster.FormedTopology(cmd.Context())
			if err != nil {
				return err
			}
			source := &backup.Cluster{Topology: t, Latest: cluster.Topology, Rate: rate, Reachable: reachable}
			chosen := strings.FieldsFunc(names, func(r rune) bool { return r == ',' })
			namespaces, err := backedUp(source, chosen)
			if err != nil {
				return err
			}
			r, err := f.open(cmd.Context(), cluster.Getenv, args[0], t.ClusterID)
			if err != nil {
				return err
			}
			timeout := connect.BulkTimeoutOf(cluster, cmd)
			r.Full, r.Partial = full, len(chosen) > 0
			source.Client, err = cluster.OpenClient(cmd.Context(), timeout, client.WithPatience(timeout))
			if err != nil {
				return err
			}
			defer source.Client.Close()
			access, noAccess := cluster.Leader().GetAccess(cmd.Context(), &adminv1.GetAccessRequest{})
			state, err := source.State(access.GetAccess())
			var noLogins error
			if err == nil && f.keyFile != "" { // only encrypted backups get the hashes of tokens and passwords
				var logins *adminv1.GetLoginsResponse
				logins, noLogins = cluster.Leader().GetLogins(cmd.Context(), &adminv1.GetLoginsRequest{})
				err = state.AddLogins(logins.GetUsers())
			}
			if err != nil {
				return err
			}
			if noLogins != nil {
				term.Warn("the backup will not have the tokens and passwords of users: %s", kverror.AsError(noLogins).Message)
			}
			if noAccess != nil {
				state.NoAccess = kverror.AsError(noAccess).Message
				term.Warn("the backup will not have the users and their permissions: %s", state.NoAccess)
			}
			err = runBackup(cmd.Context(), term, cluster, r, namespaces, state, source)
			// A user who may only read records, or who names namespaces, has not asked for more.
			if err == nil && noAccess != nil && !r.Partial && kverror.AsError(noAccess).Code != codes.PermissionDenied {
				return fmt.Errorf("the backup has all records, but not the users and their permissions: %w", noAccess)
			}
			if err == nil && noLogins != nil && !r.Partial && kverror.AsError(noLogins).Code != codes.PermissionDenied {
				return fmt.Errorf("the backup has all records, but not the tokens and passwords of users: %w", noLogins)
			}
			return err
		},
	}
	f.add(cmd)
	cmd.Flags().StringVarP(&names, "namespace", "n", "", "namespaces to back up, separated by commas (default all)")
	cmd.Flags().Var(terminal.SizeFlag(&rate, 1<<40), "rate", "maximum number of bytes to read per second (default 64MiB)")
	cmd.Flags().BoolVar(&full, "full", false, "send everything again, and replace damaged files of earlier backups")
	cmd.Flags().BoolVar(&reachable, "reachable", false, "while a region is cut off, back up what the other regions have")
	return cmd
}

// backedUp returns the namespaces with some names, or all.
func backedUp(c *backup.Cluster, names []string) ([]backup.Namespace, error) {
	for _, name := range names {
		if c.Topology.Namespace(name) == nil {
			return nil, topology.ErrNamespaceNotFound(name)
		}
	}
	if len(names) == 0 {
		return c.Namespaces()
	}
	return c.Chosen(names)
}

func runBackup(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, r *backup.Repository, namespaces []backup.Namespace,
	state *backup.State, source *backup.Cluster,
) error {
	total := int64(0)
	last, err := r.Backup(ctx, "")
	if errors.Is(err, backup.ErrNoBackups) {
		term.Warn("this is the first backup in %s: if it should have some, check whether its file system is mounted", r)
	}
	if err == nil {
		for _, ns := range namespaces {
			if old := last.Namespace(ns.Name); old != nil {
				total += old.Bytes
			}
		}
	}
	bar := terminal.StartBackupProgress(term, "reading", total, nil)
	source.Say = bar.Say
	var p backup.Progress
	what := strings.Join(topology.Convert(namespaces, func(ns backup.Namespace) string { return ns.Name }), ", ")
	if len(namespaces) > 3 {
		what = display.Plural(len(namespaces), "namespace")
	}
	own := beginOperation(ctx, cluster, clusterstate.KindBackup, fmt.Sprintf("%s to %s", what, r), bar, &p.Sent)
	m, err := r.Create(own.ctx, namespaces, state, own.records(source.Read), &p)
	err = own.end(err)
	bar.End()
	if errors.Is(err, backup.ErrUnreachable) {
		err = fmt.Errorf("%w\nkvctl health shows which nodes are down", err)
		if source.Topology.Settings.Regions != "" && !source.Reachable {
			err = fmt.Errorf("%w. If a region is cut off, --reachable backs up what the other regions have", err)
		}
	}
	switch {
	case m != nil:
	case errors.Is(err, context.Canceled):
		return terminal.InterruptedError{Text: "interrupted: there is no new backup; the next one does not send again what is there"}
	case errors.Is(err, errAborted):
		return fmt.Errorf("%w: there is no new backup; the next one does not send again what is there", err)
	case err != nil:
		return fmt.Errorf("there is no new backup: %w", err)
	}
	// Nodes may lack the directory and the key, so they cannot do it.
	if err := r.ReadBack(ctx, m); err != nil {
		return fmt.Errorf("a new backup was made, but it cannot be read back: %w%s", err, adviceOnDamage(err))
	}
	if err := r.NoteReader(ctx, m.ID, ""); err != nil {
		term.Warn("%s", err)
	}
	doc := backupDocOf(m)
	for _, text := range doc.Shortfalls[len(m.Failed):] { // the error names the others
		term.Warn("%s", text)
	}
	printed := term.PrintLine(doc, "backup %s has %s (%s) of %s; %s were sent in %s", doc.ID, display.Plural(doc.Records, "record"), display.SizeText(doc.Bytes),
		display.Plural(len(doc.Namespaces), "namespace"), display.SizeText(m.Sent), display.DurationText(time.Since(bar.Start)))
	if err != nil {
		return fmt.Errorf("backup %s is incomplete: %w", m.ID, err)
	}
	return printed
}
