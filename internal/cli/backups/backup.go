// Package backups has the commands that back up and restore namespaces.
package backups

import (
	"cmp"
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

const Help = `A backup contains all records of some namespaces, with their versions and expiry times, and the
settings of these namespaces. Backups are incremental: data that has not changed since the last
backup is not sent again. Each backup can still be restored or deleted without the others.

TARGET is a directory, or s3://BUCKET/PREFIX in any S3-compatible store. S3 is configured as for the
command "aws s3". Credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, from ~/.aws, or
from a role. For a store other than Amazon's, put its address in AWS_ENDPOINT_URL.`

// backupFlags are those of all commands for backups.
type backupFlags struct{ keyFile string }

// add adds the flags to a command, and returns it.
func (f *backupFlags) add(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().StringVar(&f.keyFile, "key-file", "", "file with the key of encrypted backups (see kvctl backup key)")
	return cmd
}

// open opens a target. With a cluster, the target is for backups of that one.
func (f *backupFlags) open(ctx context.Context, getenv func(string) string, target, cluster string) (*backup.Repository, error) {
	t, err := backup.OpenTarget(target, getenv)
	if err != nil {
		return nil, terminal.UsageError{Err: err}
	}
	var key *backup.Key
	if f.keyFile != "" {
		if key, err = backup.ReadKey(f.keyFile); err != nil {
			return nil, err
		}
	}
	if cluster != "" {
		return backup.OpenFor(ctx, t, key, cluster)
	}
	return backup.Open(ctx, t, key)
}

// openBackup opens the target that a command names first, and the backup that it names second, by default the newest one.
func (f *backupFlags) openBackup(ctx context.Context, cluster *connect.Connection, args []string) (*backup.Repository, *backup.Manifest, error) {
	r, err := f.open(ctx, cluster.Getenv, args[0], "")
	if err != nil {
		return nil, nil, err
	}
	m, err := r.Backup(ctx, append(args, "")[1])
	return r, m, err
}

// backupDoc is a backup as a document.
type backupDoc struct {
	ID         string               `json:"id"`
	Began      time.Time            `json:"began"`
	Ended      time.Time            `json:"ended"`
	Sent       int64                `json:"sent_bytes"`
	Records    int64                `json:"records"`
	Bytes      int64                `json:"bytes"`
	Namespaces []backupNamespaceDoc `json:"namespaces"`
	// ReadBackBy are the nodes that have read the backup back, or kvctl.
	ReadBackBy []string `json:"read_back_by,omitempty"`
	// Failed are the namespaces that the backup lacks. Shortfalls are sentences about these, and then about those with Regions.
	Failed     []backup.Failure `json:"failed,omitempty"`
	Shortfalls []string         `json:"shortfalls,omitempty"`
}

type backupNamespaceDoc struct {
	Name    string `json:"name"`
	Records int64  `json:"records"`
	Bytes   int64  `json:"bytes"`
	// Moment is missing if the records are those of a scan.
	Moment time.Time `json:"moment,omitzero"`
	// ChangesUntil is up to when the archive has all changes after the moment. Gap says why the next ones are missing.
	ChangesUntil time.Time `json:"changes_until,omitzero"`
	Gap          string    `json:"gap,omitempty"`
	// Regions is missing unless only the replicas in these regions were read.
	Regions []string `json:"regions,omitempty"`
}

func backupDocOf(m *backup.Manifest) backupDoc {
	d := backupDoc{ID: m.ID, Began: m.Began, Ended: m.Ended, Sent: m.Sent, Failed: m.Failed, Shortfalls: m.Shortfalls()}
	for _, ns := range m.Namespaces {
		doc := backupNamespaceDoc{Name: ns.Name, Records: ns.Records, Bytes: ns.Bytes, Regions: ns.Regions}
		if ns.Moment != nil {
			doc.Moment = ns.Moment.At().UTC()
		}
		d.Namespaces = append(d.Namespaces, doc)
		d.Records, d.Bytes = d.Records+ns.Records, d.Bytes+ns.Bytes
	}
	return d
}

// describeBackups returns documents of backups that say who has read them back.
func describeBackups(ctx context.Context, r *backup.Repository, all ...*backup.Manifest) ([]backupDoc, error) {
	readers, err := r.Readers(ctx)
	docs := topology.Convert(all, backupDocOf)
	for i := range docs {
		docs[i].ReadBackBy = topology.Convert(readers[docs[i].ID], func(node string) string { return cmp.Or(node, "kvctl") })
	}
	return docs, err
}
