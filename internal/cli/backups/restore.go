package backups

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/playground"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/console/view"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// restoreFlags are the flags of a restore.
type restoreFlags struct {
	backupFlags
	namespace, as, prefix, file, at, partition string
	n                                          int
	everything                                 bool
}

// restore is a restore from a backup into a cluster.
type restore struct {
	*restoreFlags
	term    *terminal.Terminal
	cluster *connect.Connection
	from    *backup.Repository
	backup  *backup.Manifest
	// point is nil without --at.
	point   *backup.Point
	timeout time.Duration
}

// records returns what is to be restored. Without a point, parts that end before start are left out.
func (r *restore) records(ctx context.Context, ns *backup.Namespace, start []byte) iter.Seq2[backup.Record, error] {
	read := func(prefix []byte) iter.Seq2[backup.Record, error] {
		if r.point != nil {
			return r.from.RecordsAt(ctx, r.point, prefix)
		}
		return r.from.RecordsFrom(ctx, ns, prefix, start)
	}
	was, _, _ := restoredSettings(ns) // restoreNamespace reports bad settings and rules
	rule, _ := partition.Parse(was.GetPartition())
	if !rule.Groups() || !was.GetConditional() {
		return read([]byte(r.prefix))
	}
	if r.partition != "" || r.file != "" {
		rule, _ = partition.Parse(r.partition)
	}
	return backup.WithPages(read, []byte(r.prefix), rule)
}

func Restore(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &restoreFlags{}
	cmd := &cobra.Command{
		Use:   "restore TARGET [BACKUP]",
		Short: "Restore a namespace from a backup, as a new one",
		Long: `Restores a namespace from a backup, by default the newest one. It becomes a new namespace, in this
cluster or any other, with the settings that it had. Records that have expired since are left out.

If the namespace still exists, choose another name with --as. Then kvctl namespace swap has the two
change places: applications use the restored records from that moment on, and the others are still
there. A restored record cannot simply replace the present one, because later writes and deletions
count as newer.

The new namespace has its name once it is complete. If the restore is interrupted, run it again, on
any machine: it continues where it stopped. Rights for a namespace end when it is dropped. The
command names those that are missing, and how to give them back.

--at restores a namespace as it was at a moment: 14:05 (today, in this machine's time zone),
'2026-12-22 14:05:30', 2026-12-22T13:05:30Z, or latest. That needs a feed, and kvctl backup schedule
--continuous. kvctl backup ls shows the moments that can be restored.

With --cluster, everything is restored after the loss of a whole cluster: see
docs/operate/recovery.md. With --file the records are written to a file as kvctl export writes them
(jsonl), - for stdout.`,
		Example: `  kvctl backup restore /mnt/backups -n orders --as orders-restored
  kvctl namespace swap orders orders-restored
  kvctl backup restore /mnt/backups -n orders --at 14:05 --as orders-1405
  kvctl backup restore s3://company/kvasir 20261222-101500-k3v9qd -n orders --prefix 2026/ --file -`,
		RunE: func(cmd *cobra.Command, args []string) error {
			to := &restore{restoreFlags: f, term: term, cluster: cluster, timeout: connect.BulkTimeoutOf(cluster, cmd)}
			if err := to.find(cmd.Context(), args, cmd.Flags().Changed("at")); err != nil {
				return err
			}
			m := to.backup
			if f.everything {
				return to.restoreCluster(cmd.Context())
			}
			ns := m.Namespace(f.namespace)
			if ns == nil {
				return fmt.Errorf("backup %s has no namespace %s: kvctl backup ls shows those that it has", m.ID, f.namespace)
			}
			if f.file != "" {
				return restoreToFile(term, to.records(cmd.Context(), ns, nil), f)
			}
			name := cmp.Or(f.as, ns.Name)
			if err := to.restoreNamespace(cmd.Context(), ns, name); err != nil {
				return err
			}
			sayMissingRights(cmd.Context(), term, cluster, m, ns.Name, name)
			return nil
		},
	}
	f.add(cmd)
	l := cmd.Flags()
	l.VarP(terminal.NameFlag(&f.namespace, topology.DefaultNamespace), "namespace", "n", "namespace to restore")
	l.Var(terminal.NameFlag(&f.as, ""), "as", "name of the new namespace (default: the one that it had)")
	l.StringVar(&f.at, "at", "", "restore the namespace as it was at this time, such as 14:05, or latest")
	l.StringVar(&f.prefix, "prefix", "", "only keys that begin with this")
	l.StringVar(&f.file, "file", "", "write the records to a file, or to stdout (-), instead of a namespace")
	l.Var(terminal.CountFlag(&f.n, 1, math.MaxInt), "n", "replicas of each key (default: as many as it had)")
	l.StringVar(&f.partition, "partition", "", "the `RULE` for partition keys, as in kvctl namespace create (default: the one that it had)")
	l.BoolVar(&f.everything, "cluster", false, "restore everything into a new, empty cluster: settings, users, and all namespaces")
	terminal.Excludes(cmd, "cluster", "namespace", "as", "prefix", "file", "at", "partition")
	terminal.Excludes(cmd, "file", "as", "n", "partition")
	return cmd
}

// find opens the target, and chooses the backup.
func (r *restore) find(ctx context.Context, args []string, toMoment bool) (err error) {
	if toMoment {
		if r.from, r.point, err = r.findPoint(ctx, r.term, r.cluster.Getenv, args); err == nil {
			r.backup = r.point.Backup
			r.term.Sayf("restoring namespace %s as it was at %s", r.namespace, momentText(r.point.At))
		}
		return err
	}
	r.from, r.backup, err = r.openBackup(ctx, r.cluster, args)
	if err == nil && len(args) == 1 {
		r.backup, err = r.newestFor(ctx, r.term, r.from, r.backup)
	}
	return err
}

// newestFor returns the newest backup that has what is to be restored, or else the newest one: somebody may have made later
// backups of other namespaces.
func (f *restoreFlags) newestFor(
	ctx context.Context, term *terminal.Terminal, r *backup.Repository, newest *backup.Manifest,
) (*backup.Manifest, error) {
	fits := func(m *backup.Manifest) bool { return m.Namespace(f.namespace) != nil }
	if f.everything {
		fits = func(m *backup.Manifest) bool { return !m.Partial }
	}
	if !newest.Partial || fits(newest) {
		return newest, nil
	}
	m, err := r.NewestReadable(ctx, fits)
	if err != nil || m == nil {
		return newest, err
	}
	term.Sayf("using backup %s, because the newest one, %s, has other namespaces only", m.ID, newest.ID)
	return m, nil
}

// RestoreCommand is a short form of kvctl backup restore.
func RestoreCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	cmd := Restore(term, cluster)
	cmd.Short = "Restore from a backup: short for kvctl backup restore"
	cmd.Example = strings.ReplaceAll(cmd.Example, "kvctl backup restore", "kvctl restore")
	return cmd
}

func restoreToFile(term *terminal.Terminal, records iter.Seq2[backup.Record, error], f *restoreFlags) error {
	if f.file == "-" {
		n, err := writeRecords(term.Stdout, records)
		if err != nil {
			return fmt.Errorf("the output is not complete: %w", err)
		}
		term.Sayf("wrote %s", display.Plural(n, "record"))
		return nil
	}
	if _, err := os.Lstat(f.file); err == nil {
		return fmt.Errorf("%s exists: choose another name", f.file)
	}
	// The file has its name once it is complete.
	file, err := os.CreateTemp(filepath.Dir(f.file), "."+filepath.Base(f.file)+".*")
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	n, err := writeRecords(file, records)
	if err = errors.Join(err, file.Close()); err == nil {
		err = os.Rename(file.Name(), f.file)
	}
	if err != nil {
		return fmt.Errorf("%s was not written: %w", f.file, err)
	}
	term.Sayf("wrote %s", display.Plural(n, "record"))
	return nil
}

// writeRecords writes the records of a namespace as lines of JSON, without those that have expired.
func writeRecords(out io.Writer, records iter.Seq2[backup.Record, error]) (n int, err error) {
	w, now := bufio.NewWriterSize(out, 256<<10), time.Now().UnixMilli()
	for rec, failed := range records {
		if err = failed; err != nil {
			break
		}
		if rec.ExpiresAt != 0 && rec.ExpiresAt <= now {
			continue
		}
		c := rec.Client()
		line, failed := rows.AppendJSON(nil, rows.Record{Key: c.Key, Value: c.Value, ExpiresAt: c.ExpiresAt})
		if failed == nil {
			_, failed = w.Write(append(line, '\n'))
		}
		if err = failed; err != nil {
			break
		}
		n++
	}
	return n, errors.Join(err, w.Flush())
}

// restoredSettings returns the settings of a namespace in a backup. Those of its feed are apart, and nil if it had none: the feed
// is turned on once the records are there, or each of them would be in its log.
func restoredSettings(ns *backup.Namespace) (settings, feed *adminv1.NamespaceSettings, _ error) {
	var was topologyv1.Namespace
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(ns.Settings, &was); err != nil {
		return nil, nil, fmt.Errorf("the settings of namespace %s cannot be read: %w", ns.Name, err)
	}
	if f := was.GetFeed(); f != nil {
		feed, was.Feed = &adminv1.NamespaceSettings{FeedMs: &f.KeepMs, FeedValues: new(!f.KeysOnly)}, nil
	}
	return view.SettingsLike(&was), feed, nil
}

// partialName returns the name that a namespace has until it is complete. Only the same restore continues with it: another
// backup, namespace or prefix would add its records to those that are there, and another order would leave some out.
func partialName(m *backup.Manifest, ns *backup.Namespace, name string, f *restoreFlags, order backup.Order) string {
	return backup.UnfinishedName(name, restoreText(m, ns, name, f)+orderTexts[order])
}

var orderTexts = []string{backup.ByKeys: " in order", backup.ByRing: " by the ring"}

// unorderedName is the partialName of earlier versions. They did not store the parts in order, so backup.Plan cannot
// tell what is missing in such a namespace.
func unorderedName(m *backup.Manifest, ns *backup.Namespace, name string, f *restoreFlags) string {
	return backup.UnfinishedName(name, restoreText(m, ns, name, f))
}

func restoreText(m *backup.Manifest, ns *backup.Namespace, name string, f *restoreFlags) string {
	return fmt.Sprintf("%q %q %q %q %d", m.ID, ns.Name, name, f.prefix, f.n) + f.partition
}

// partial returns the name of the namespace that the records go to, their order, and whether those that are there tell how far
// an earlier restore came.
func (r *restore) partial(t *topology.Topology, ns *backup.Namespace, name string, partitioned bool) (_ string, _ backup.Order, continues bool) {
	// Stored records do not tell how far a restore to a moment has come, and the backup does not tell how much it would have to sort.
	if r.point != nil {
		return backup.UnfinishedName(name, fmt.Sprint(restoreText(r.backup, ns, name, r.restoreFlags), " at ", r.point.At.UnixMilli())), backup.ByKeys, false
	}
	best := r.from.BestOrder(ns)
	if partitioned { // neighbouring keys mostly share a vnode
		best = backup.ByKeys
	}
	if earlier := unorderedName(r.backup, ns, name, r.restoreFlags); t.Namespace(earlier) != nil {
		return earlier, best, false
	}
	for _, order := range []backup.Order{backup.ByRing, backup.ByKeys} {
		if begun := partialName(r.backup, ns, name, r.restoreFlags, order); t.Namespace(begun) != nil {
			return begun, order, true
		}
	}
	return partialName(r.backup, ns, name, r.restoreFlags, best), best, false
}

func (r *restore) sayPlan(plan *backup.Plan, order backup.Order) {
	switch {
	case plan.Continues() && order == backup.ByKeys:
		r.term.Sayf("continuing from key %q: what comes before it was restored earlier", plan.Start())
	case plan.Continues():
		r.term.Sayf("continuing: about %s were restored earlier", display.SizeText(plan.StoredBytes()))
	}
	if order == backup.ByRing {
		r.term.Sayf("sorting the records in a temporary file: it may take a while until the first ones are stored")
	}
}

// restoreNamespace restores a namespace under a name. If that was begun before, it continues.
func (r *restore) restoreNamespace(ctx context.Context, ns *backup.Namespace, name string) error {
	t, err := r.cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	if present := t.Namespace(name); present != nil && !playground.Unused(ctx, r.cluster, t, present) {
		return fmt.Errorf("namespace %s exists: restore it under another name with --as, and use kvctl namespace swap", name)
	}
	settings, feed, err := restoredSettings(ns)
	if err != nil {
		return err
	}
	if r.n > 0 {
		settings.N = new(uint32(r.n))
	}
	for _, q := range []*string{settings.WriteQuorum, settings.ReadQuorum} {
		if q != nil && t.Settings.Regions == "" {
			*q, _, _ = strings.Cut(*q, "@")
		}
	}
	if r.partition != "" {
		settings.Partition = &r.partition
	}
	partial, order, continues := r.partial(t, ns, name, cmp.Or(settings.GetPartition(), "key") != "key")
	if t.Namespace(partial) == nil {
		_, err := r.cluster.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: partial, Settings: settings})
		if err != nil && kverror.AsError(err).Reason != "NAMESPACE_EXISTS" { // the same restore, started twice, creates it once
			return err
		}
	}
	began := time.Now()
	c, err := r.cluster.OpenClient(ctx, r.timeout, client.WithPatience(r.timeout))
	if err != nil {
		return err
	}
	defer c.Close()
	plan, err := r.from.Plan(ctx, ns, []byte(r.prefix), order)
	if err == nil && continues {
		err = plan.Continue(ctx, c, partial)
	}
	if err != nil {
		return err
	}
	r.sayPlan(plan, order)
	bar := terminal.StartBackupProgress(r.term, "restoring", ns.Bytes-plan.StoredBytes(), nil)
	var p backup.Progress
	own := beginOperation(ctx, r.cluster, clusterstate.KindRestore, fmt.Sprintf("%s from %s", name, r.from), bar, &p.Sent)
	records := own.records(func(ctx context.Context, _ string) iter.Seq2[backup.Record, error] {
		return plan.Arrange(ctx, func(ctx context.Context) iter.Seq2[backup.Record, error] { return r.records(ctx, ns, plan.Start()) })
	})
	err = own.end(backup.Restore(own.ctx, c, records(own.ctx, ns.Name), partial, &p))
	bar.End()
	if overtaken := restoreOvertaken(ctx, r.cluster, err, name, partial); overtaken != nil {
		return overtaken
	}
	if err != nil {
		advice := fmt.Sprintf("namespace %s is not complete: run the restore again to continue, or kvctl namespace drop %s", partial, partial)
		if r.point != nil { // the latest moment is another one by then
			advice = fmt.Sprintf("namespace %s is not complete: run the restore again with --at '%s', or kvctl namespace drop %[1]s", partial, momentText(r.point.At))
		}
		if errors.Is(err, context.Canceled) {
			return terminal.InterruptedError{Text: "interrupted: " + advice}
		}
		return fmt.Errorf("%w: %s", err, advice)
	}
	if feed != nil {
		_, err := r.cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: partial, Settings: feed})
		if err != nil && !terminal.LacksNamespace(err, partial) { // the records matter more
			r.term.Warn("the namespace had a feed, which cannot be turned on: %s\nTo try again, run kvctl namespace set %s --feed %s",
				kverror.AsError(err).Message, name, time.Duration(feed.GetFeedMs())*time.Millisecond)
		}
	}
	var resp *adminv1.RenameNamespaceResponse
	err = playground.Claim(ctx, r.cluster, name, func() (err error) {
		resp, err = r.cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: partial, To: name})
		return err
	})
	if overtaken := restoreOvertaken(ctx, r.cluster, err, name, partial); overtaken != nil {
		return overtaken
	}
	if err != nil {
		return err
	}
	format := "restored namespace %s from backup %s: %s (%s) in %s"
	if plan.Continues() { // an interrupted restore has stored the other records
		format = "restored the rest of namespace %s from backup %s: %s (%s) in %s"
	}
	var moment *string
	if r.point != nil {
		format, moment = "restored namespace %s from backup %s and the changes after it: %s (%s) in %s", display.OptionalTime(r.point.At.UnixMilli())
	}
	return r.term.PrintLine(display.Object{
		"namespace", name, "backup", r.backup.ID, "records", p.Records.Load(), "bytes", p.Bytes.Load(), "epoch", resp.GetEpoch(),
		"continued,omitempty", plan.Continues(), "at,omitempty", moment,
	}, format, name, r.backup.ID, display.Plural(p.Records.Load(), "record"), display.SizeText(p.Bytes.Load()), display.DurationText(time.Since(began)))
}

// restoreOvertaken returns what to do if a restore failed because of what somebody else did with its namespaces, or nil if
// it did not. Two restores from the same backup write the same records to the same namespace, and the first to end gives
// it its name.
func restoreOvertaken(ctx context.Context, cluster *connect.Connection, failure error, name, partial string) error {
	if !terminal.LacksNamespace(failure, partial) && (failure == nil || kverror.AsError(failure).Reason != "NAMESPACE_EXISTS") {
		return nil
	}
	v, err := connect.Fetch(ctx, cluster)
	if err != nil {
		return nil
	}
	switch exists, unfinished := v.Topology.Namespace(name) != nil, v.Topology.Namespace(partial) != nil; {
	case exists && unfinished:
		return fmt.Errorf(nameWasTaken, name, partial)
	case exists:
		return fmt.Errorf(restoredByAnother, name)
	case !unfinished:
		return fmt.Errorf("somebody dropped namespace %s during the restore: run the restore again to start from the beginning", partial)
	}
	return nil
}

const (
	nameWasTaken = "somebody created namespace %s during the restore: run kvctl namespace drop %s, " +
		"and restore under another name with --as"
	restoredByAnother = "another restore from the same backup ran at the same time, and has completed namespace %s: " +
		"there is nothing left to do"
)
