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
	"github.com/kvasirdb/kvasir/internal/cli/database0"
	"github.com/kvasirdb/kvasir/internal/cli/playground"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// restoreFlags are the flags of a restore.
type restoreFlags struct {
	backupFlags
	namespace, as, prefix, file, at, partition, labels string
	n                                                  int
	conditional, everything                            bool
}

// restore is a restore from a backup into a cluster.
type restore struct {
	*restoreFlags
	term    *terminal.Terminal
	cluster *connect.Connection
	from    *backup.Repository
	// point is the namespace that is being restored. selection is nil without --cluster.
	point     *backup.Point
	selection *backup.Selection
	timeout   time.Duration
	// unapplied names the settings that restored namespaces have not got.
	unapplied []string
}

func Restore(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &restoreFlags{}
	cmd := &cobra.Command{
		Use:   "restore TARGET [BACKUP]",
		Short: "Restore a namespace from a backup, as a new namespace",
		Long: `Restores a namespace from a backup, by default from the newest one. The command creates a new
namespace with the original settings, in this cluster or in any other. Records that have expired
since the backup are left out.

If the namespace still exists, choose another name with --as. Then exchange the two namespaces with
kvctl namespace swap: applications use the restored records from then on, and the former records are
kept. A restore cannot overwrite records in place, because later writes and deletions count as newer
than the restored records.

The new namespace gets its name once it is complete. If the restore is interrupted, run it again, on
any machine: it continues where it stopped. Dropping a namespace deletes the permissions for it, so
the command lists the permissions that are missing, and how to grant them again.

--at restores a namespace to a point in time: 14:05 (today, in this machine's time zone),
'2026-12-22 14:05:30', 2026-12-22T13:05:30Z, or latest. Point-in-time recovery needs a feed, and
kvctl backup schedule --continuous. kvctl backup ls shows which times can be restored.

--conditional and --partition give the new namespace another kind. If a record does not fit that
kind, the restore is refused before it begins.

--cluster restores everything after the loss of a whole cluster, including the archived changes up
to the latest point in time, or up to --at. See docs/operate/recovery.md.

--file writes the records to a file instead, in the format jsonl of kvctl export. Use - for stdout.

If the archive has a gap or a backup is incomplete, the command restores what is there, reports what
is missing, and fails.`,
		Example: `  kvctl backup restore /mnt/backups -n orders --as orders-restored
  kvctl namespace swap orders orders-restored
  kvctl backup restore /mnt/backups -n orders --at 14:05 --as orders-1405
  kvctl backup restore s3://company/kvasir 20261222-101500-k3v9qd -n orders --prefix 2026/ --file -`,
		RunE: func(cmd *cobra.Command, args []string) error {
			to := &restore{restoreFlags: f, term: term, cluster: cluster, timeout: connect.BulkTimeoutOf(cluster, cmd)}
			at, err := f.validate(cmd)
			if err == nil {
				to.from, err = f.open(cmd.Context(), cluster.Getenv, args[0], "")
			}
			if err != nil {
				return err
			}
			if f.everything {
				return to.restoreCluster(cmd.Context(), append(args, "")[1], at)
			}
			return to.restoreOne(cmd.Context(), append(args, "")[1], at)
		},
	}
	f.add(cmd)
	l := cmd.Flags()
	l.VarP(terminal.NameFlag(&f.namespace, topology.DefaultNamespace), "namespace", "n", "namespace to restore")
	l.Var(terminal.NameFlag(&f.as, ""), "as", "name of the new namespace (default: the original name)")
	l.StringVar(&f.at, "at", "", "restore the records as they were at this time, such as 14:05, or latest")
	l.StringVar(&f.prefix, "prefix", "", "only keys that begin with this")
	l.StringVar(&f.file, "file", "", "write the records to a file, or to stdout (-), instead of a namespace")
	l.Var(terminal.CountFlag(&f.n, 1, math.MaxInt), "n", "replicas of each key (default: the original number, and up to 3 if N was automatic)")
	l.StringVar(&f.partition, "partition", "", "the `RULE` for partition keys, as in kvctl namespace create (default: the original rule)")
	l.BoolVar(&f.conditional, "conditional", false, "make the new namespace conditional, as in kvctl namespace create")
	l.StringVar(&f.labels, "labels", "", "skip or keep values such as (list of 3), which an older kvctl saved for collections")
	l.BoolVar(&f.everything, "cluster", false, "restore everything into a new, empty cluster: settings, users, and all namespaces")
	terminal.Excludes(cmd, "cluster", "namespace", "as", "prefix", "file", "partition", "conditional")
	terminal.Excludes(cmd, "file", "as", "n", "partition", "conditional")
	return cmd
}

// validate checks the flags, and returns the time of --at. That is zero without the flag, and for latest.
func (f *restoreFlags) validate(cmd *cobra.Command) (at time.Time, _ error) {
	switch _, err := partition.Parse(f.partition); {
	case err != nil:
		return at, terminal.UsageError{Err: err}
	case f.labels != "" && f.labels != "skip" && f.labels != "keep":
		return at, terminal.Usagef("--labels is %q: want skip or keep", f.labels)
	case cmd.Flags().Changed("conditional") && !f.conditional:
		return at, terminal.Usagef("a restore cannot make a conditional namespace ordinary: restore it with --file, and import that")
	case cmd.Flags().Changed("at"):
		return parseMoment(f.at, time.Now())
	}
	return at, nil
}

// restoreOne restores one namespace. id names the backup, or is empty.
func (r *restore) restoreOne(ctx context.Context, id string, at time.Time) (err error) {
	if r.at != "" {
		r.point, err = r.findMoment(ctx, id, at)
	} else {
		r.point, err = r.findBackup(ctx, id)
	}
	var missed []string
	if err == nil && id == "" && at.IsZero() {
		missed, err = r.missedLater(ctx)
	}
	if err != nil {
		return err
	}
	if name := cmp.Or(r.as, r.namespace); r.file == "" {
		if err = r.restoreNamespace(ctx, name); err == nil {
			sayMissingRights(ctx, r.term, r.cluster, r.point.Backup, r.namespace, name)
		}
	} else if err = r.checkFit(ctx); err == nil {
		err = r.restoreToFile(ctx)
	}
	return cmp.Or(err, errors.Join(
		incomplete("the records were restored, but some writes may be missing", append(r.point.Shortfalls(), missed...)),
		incomplete("the records were restored, but not all settings", r.unapplied),
	))
}

// incomplete returns an error with a line for each shortfall, or nil if there is none.
func incomplete(summary string, shortfalls []string) error {
	if len(shortfalls) == 0 {
		return nil
	}
	return fmt.Errorf("%s:\n  %s", summary, strings.Join(shortfalls, "\n  "))
}

// RestoreCommand is a short form of kvctl backup restore.
func RestoreCommand(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	cmd := Restore(term, cluster)
	cmd.Short = "Restore from a backup: short for kvctl backup restore"
	cmd.Example = strings.ReplaceAll(cmd.Example, "kvctl backup restore", "kvctl restore")
	return cmd
}

func (r *restore) restoreToFile(ctx context.Context) error {
	settings, _, _, err := restoredSettings(r.point.Namespace)
	if err != nil {
		return err
	}
	term, f, records, usuallyExpire := r.term, r.restoreFlags, r.records(ctx, nil), settings.GetTtlMs() > 0
	if f.file == "-" {
		n, err := writeRecords(term.Stdout, records, usuallyExpire)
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
	n, err := writeRecords(file, records, usuallyExpire)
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
// usuallyExpire says that the namespace has a default time to live, which an import must not give to records without an expiry.
func writeRecords(out io.Writer, records iter.Seq2[backup.Record, error], usuallyExpire bool) (n int, err error) {
	w, now := bufio.NewWriterSize(out, 256<<10), time.Now()
	for rec, failed := range records {
		if err = failed; err != nil {
			break
		}
		if rec.Expired(now) {
			continue
		}
		c := rec.Client()
		line, failed := rows.AppendJSON(nil, rows.Record{
			Key: c.Key, Value: c.Value, ExpiresAt: c.ExpiresAt, Never: usuallyExpire && c.ExpiresAt.IsZero(), Plain: partition.MayBeLabel(c.Value),
		})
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

// restoredSettings returns the settings of a namespace in a backup. Those of its feed and its limits are apart, and nil if it had
// none. They are set once the records are there: each of these would be in the feed's log, and a limit could refuse or evict some.
func restoredSettings(ns *backup.Namespace) (settings, feed, limits *adminv1.NamespaceSettings, _ error) {
	var was topologyv1.Namespace
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(ns.Settings, &was); err != nil {
		return nil, nil, nil, fmt.Errorf("the settings of namespace %s cannot be read: %w", ns.Name, err)
	}
	original, err := topology.NamespaceFromProto(&was)
	if err != nil {
		return nil, nil, nil, fmt.Errorf("the settings of namespace %s cannot be read: %w", ns.Name, err)
	}
	at := func(stage topology.Inheritance) *adminv1.NamespaceSettings {
		set := original.InheritedAt(topology.ForRestore, stage)
		if set == (topology.NamespaceSettings{}) {
			return nil
		}
		return set.Proto()
	}
	return original.Inherited(topology.ForRestore).Proto(), at(topology.AfterRecords), at(topology.AtTheEnd), nil
}

// partialName returns the name that a namespace has until it is complete. Only the same restore continues with it: another
// backup, namespace or prefix would add its records to those that are there, and another order would leave some out.
func partialName(p *backup.Point, name string, f *restoreFlags, order backup.Order) string {
	return backup.UnfinishedName(name, restoreText(p, name, f)+orderTexts[order])
}

var orderTexts = []string{backup.ByKeys: " in order", backup.ByRing: " by the ring"}

func restoreText(p *backup.Point, name string, f *restoreFlags) string {
	text := fmt.Sprintf("%q %q %q %q %d", p.Backup.ID, p.Namespace.Name, name, f.prefix, f.n) + f.partition + f.labels
	if f.conditional {
		text += " conditional"
	}
	if f.at != "" || p.Replays() {
		text += fmt.Sprint(" at ", p.At.UnixMilli())
	}
	return text
}

// partial returns the name of the namespace that the records go to, their order, and whether those that are there tell how far
// an earlier restore came.
func (r *restore) partial(t *topology.Topology, name string, partitioned bool) (_ string, _ backup.Order, continues bool) {
	best := r.from.BestOrder(r.point)
	if partitioned { // neighbouring keys mostly share a vnode
		best = backup.ByKeys
	}
	for _, order := range []backup.Order{backup.ByRing, backup.ByKeys} {
		if begun := partialName(r.point, name, r.restoreFlags, order); t.Namespace(begun) != nil {
			return begun, order, true
		}
	}
	return partialName(r.point, name, r.restoreFlags, best), best, false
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

// restoreLimits gives a namespace the limits that the point's namespace had. The records matter more, so a failure is reported at the end.
func (r *restore) restoreLimits(ctx context.Context, name string) {
	_, _, limits, err := restoredSettings(r.point.Namespace)
	if limits != nil {
		_, err = r.cluster.Leader().UpdateNamespace(ctx, &adminv1.UpdateNamespaceRequest{Name: name, Settings: limits})
	}
	if err != nil && !terminal.LacksNamespace(err, name) {
		r.unapplied = append(r.unapplied, fmt.Sprintf("the limits of namespace %s cannot be set: %s; to try again, see kvctl namespace set --help",
			name, kverror.AsError(err).Message))
	}
}

// restoreNamespace restores the point under a name. If that was begun before, it continues.
func (r *restore) restoreNamespace(ctx context.Context, name string) error {
	ns, id := r.point.Namespace, r.point.Backup.ID
	t, err := r.cluster.FormedTopology(ctx)
	if err != nil {
		return err
	}
	settings, feed, limits, err := restoredSettings(ns)
	replacesDatabase0 := name == topology.RedisNamespace && settings.GetConditional() && database0.Unused(ctx, r.cluster, t)
	if present := t.Namespace(name); present != nil && !replacesDatabase0 && !playground.Unused(ctx, r.cluster, t, present) {
		return fmt.Errorf("namespace %s exists: restore it under another name with --as, and use kvctl namespace swap", name)
	}
	if err == nil {
		err = r.checkFit(ctx)
	}
	if err != nil {
		return err
	}
	if feed == nil && !limits.GetEvict() && t.Settings.Backup.Archives(name) { // as for any new namespace
		feed = &adminv1.NamespaceSettings{FeedMs: new(uint64(topology.ArchiveFeed.Milliseconds()))}
	}
	if r.n > 0 {
		settings.N, settings.AutomaticN = new(uint32(r.n)), false
	}
	for _, q := range []*string{settings.WriteQuorum, settings.ReadQuorum} {
		if q != nil && t.Settings.Regions == "" {
			*q, _, _ = strings.Cut(*q, "@")
		}
	}
	if region := settings.GetProposerRegion(); region != "" && t.LayoutInUse().Slots(region, int(settings.GetN())) == 0 {
		r.term.Warn("region %s has run the rounds of the namespace, but has none of its replicas here: any region will", region)
		settings.ProposerRegion = nil
	}
	kind := r.kind()
	if r.partition != "" || kind.Rule.Groups() {
		settings.Partition = new(kind.Rule.String())
	}
	if r.conditional {
		settings.Conditional, settings.WriteQuorum, settings.ReadQuorum = new(true), nil, nil
	}
	partial, order, continues := r.partial(t, name, kind.Rule.Groups())
	if t.Namespace(partial) == nil {
		if err := r.checkSpace(ctx, int(settings.GetN())); err != nil {
			return err
		}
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
		plan.Point = r.point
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
		return plan.Arrange(ctx, func(ctx context.Context) iter.Seq2[backup.Record, error] { return r.records(ctx, plan.Start()) })
	})
	err = own.end(backup.Restore(own.ctx, c, records(own.ctx, ns.Name), partial, &p, r.loadOrderOf(ctx, partial)))
	bar.End()
	if overtaken := restoreOvertaken(ctx, r.cluster, err, name, partial); overtaken != nil {
		return overtaken
	}
	if err != nil {
		advice := fmt.Sprintf("namespace %s is not complete: run the restore again to continue, or kvctl namespace drop %s", partial, partial)
		if unusable(err) {
			advice = fmt.Sprintf("namespace %s is not complete: run kvctl namespace drop %[1]s, and restore namespace %s from another backup", partial, ns.Name)
		} else if r.at != "" && !r.everything { // the latest moment is another one by then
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
			r.unapplied = append(r.unapplied, fmt.Sprintf("the feed of namespace %s cannot be turned on: %s; to try again, run kvctl namespace set %[1]s --feed %[3]s",
				name, kverror.AsError(err).Message, time.Duration(feed.GetFeedMs())*time.Millisecond))
		}
	}
	var resp *adminv1.RenameNamespaceResponse
	rename := func(to string) (err error) {
		resp, err = r.cluster.Leader().RenameNamespace(ctx, &adminv1.RenameNamespaceRequest{Name: partial, To: to})
		return err
	}
	if replacesDatabase0 && r.cluster.IsEmpty(ctx, name) { // the restore may have taken hours
		if err = database0.Replace(ctx, r.term, r.cluster, rename); err == nil {
			r.restoreLimits(ctx, name)
		}
	} else {
		r.restoreLimits(ctx, partial)
		err = playground.Claim(ctx, r.cluster, name, func() error { return rename(name) })
	}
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
	if r.point.Replays() || r.at != "" && ns.Moment != nil {
		format, moment = "restored namespace %s from backup %s and the changes after it: %s (%s) in %s", display.OptionalTime(r.point.At.UnixMilli())
	}
	return r.term.PrintLine(display.Object{
		"namespace", name, "backup", id, "records", p.Records.Load(), "bytes", p.Bytes.Load(), "epoch", resp.GetEpoch(),
		"continued,omitempty", plan.Continues(), "at,omitempty", moment,
	}, format, name, id, display.Plural(p.Records.Load(), "record"), display.SizeText(p.Bytes.Load()), display.DurationText(time.Since(began)))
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

// loadOrderOf returns the load order of a namespace, or nil if that is not known. A restore is then only slower.
func (r *restore) loadOrderOf(ctx context.Context, namespace string) *topology.LoadOrder {
	t, err := r.cluster.Topology(ctx)
	if err != nil || !t.Formed() || t.Namespace(namespace) == nil {
		return nil
	}
	return t.LoadOrder(t.Namespace(namespace))
}
