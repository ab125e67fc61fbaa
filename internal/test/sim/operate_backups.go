package sim

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// savedPoint is a state of a tenant that can be restored.
type savedPoint struct {
	*tenant
	repository *backup.Repository
	point      *backup.Point
	// kind is the namespace as it was then.
	kind *topology.Namespace
	// span is when the tenant had that state. era is that of the ledger.
	span span
	era  int
}

// isMoment reports whether the point is a watermark of the feed.
func (s *savedPoint) isMoment() bool { return s.point.Namespace.Moment != nil }

// isOneState reports whether the point has whole transactions.
func (s *savedPoint) isOneState() bool { return s.isMoment() || s.kind.Conditional }

func (s *savedPoint) records() iter.Seq2[backup.Record, error] {
	return s.repository.RecordsAt(context.Background(), s.point, nil)
}

// recordsFor returns the records as kvctl restores them into a namespace with a partition rule.
func (s *savedPoint) recordsFor(rule string) iter.Seq2[backup.Record, error] {
	if !s.kind.HasHeads() {
		return s.records()
	}
	to := backup.Kind{Conditional: true}
	to.Rule, _ = partition.Parse(rule) // kvctl has accepted it
	return backup.WithPages(func([]byte) iter.Seq2[backup.Record, error] { return s.records() }, nil, to)
}

// backUpTenant makes a backup of a tenant, and judges it. It may go on to archive the changes, and judge one of their moments.
func (r *run) backUpTenant(rng *rand.Rand) {
	t := r.tenants.pick(rng, shop, cache, scratch, mail)
	at, metPrimary := t.primary.Load(), t.beginRead()
	end := r.timeline.begin(Backups)
	saved, err := t.save(rng, at)
	end()
	found := state{}
	if err == nil {
		err = saved.read(found)
	}
	r.history.Note("backup of %s in %s: %v", t.name, at.name, err)
	if err != nil || !metPrimary() || t.ledger.era() != saved.era {
		return
	}
	where := fmt.Sprintf("as backed up from %s to %s", saved.span.from.Sub(r.history.began), saved.span.to.Sub(r.history.began))
	t.judgeKeys(where, found, saved.span, t.keysWrittenAt(at))
	if saved.isOneState() {
		t.judgeAccounts(where, found, saved.span)
	}
	r.did("backup of " + namespaceKind(saved.kind))
	if t.purpose != mail {
		r.saved.Store(saved)
	}
}

func (s *savedPoint) read(into state) error {
	for record, err := range s.records() {
		if err != nil {
			return err
		}
		into[string(record.Key)] = string(record.Value)
	}
	return nil
}

// save makes a backup in a new repository. Of half of the tenants with a feed, it returns a later moment of the archive.
func (t *tenant) save(rng *rand.Rand, at *site) (*savedPoint, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	cluster := &backup.Cluster{
		Client: at.client, Topology: at.topology(), Rate: 1 << 30, Say: func(text string) { t.r.history.Note("backup: %s", text) },
		Latest: func(context.Context) (*topology.Topology, error) { return at.topology(), nil },
	}
	saved := &savedPoint{tenant: t, kind: cluster.Topology.Namespace(t.name), era: t.ledger.era()}
	namespaces, err := cluster.Chosen([]string{t.name})
	if err != nil {
		return nil, err
	}
	if saved.repository, err = backup.OpenFor(ctx, NewVault(), nil, cluster.Topology.ClusterID); err != nil {
		return nil, err
	}
	began := time.Now()
	m, err := saved.repository.Create(ctx, namespaces, nil, cluster.Read, &backup.Progress{})
	if err != nil {
		return nil, err
	}
	ns := m.Namespace(t.name)
	if ns == nil {
		return nil, errors.New("the backup lacks the namespace")
	}
	saved.point, saved.span = backup.PointOf(m, ns), since(began)
	if !saved.isMoment() {
		return saved, nil
	}
	if rng.IntN(2) == 0 {
		if saved.point, err = archivedPoint(rng, saved.repository, m, &namespaces[0]); err != nil {
			return nil, err
		}
	}
	saved.span = t.ledger.around(saved.point.At)
	return saved, nil
}

// archivedPoint archives the changes after a backup for a while, and draws one of the moments that can then be restored.
func archivedPoint(rng *rand.Rand, repository *backup.Repository, m *backup.Manifest, ns *backup.Namespace) (*backup.Point, error) {
	archiving, cancel := context.WithTimeout(context.Background(), 15*time.Second)
	defer cancel()
	moment := m.Namespace(ns.Name).Moment
	until := moment.At()
	ended := repository.Archive(archiving, ns, moment, 2*time.Second, func(s backup.Stretch) { until = s.Until() })
	if !until.After(moment.At()) {
		return nil, fmt.Errorf("nothing was archived: %w", ended)
	}
	at := until.Add(-time.Duration(rng.Int64N(int64(until.Sub(moment.At())))))
	return repository.PointAt(context.Background(), []*backup.Manifest{m}, ns.Name, at)
}

// restoreTenant restores the last backup of a tenant as a new namespace of any site, judges that, and drops it.
func (r *run) restoreTenant(rng *rand.Rand) {
	saved := r.saved.Swap(nil)
	if saved == nil {
		return
	}
	at := oneOf(rng, r.sites...)
	name := fmt.Sprintf("%s-at-%d", saved.name, saved.point.At.UnixMilli())
	rule := saved.kind.Partition.String()
	if saved.kind.IsKeyspace() {
		rule = r.mostlySharded(rng, "none")
	}
	flags := "--n 3 --partition " + rule
	if saved.kind.Conditional {
		flags += " --conditional"
	}
	if _, ok := at.kvctl("namespace create %s %s", name, flags); !ok {
		return
	}
	end := r.timeline.begin(Restores)
	restored := r.await(func() string {
		if err := backup.Restore(context.Background(), at.client, saved.recordsFor(rule), name, &backup.Progress{}, nil); err != nil {
			return fmt.Sprintf("%s cannot be restored in %s: %v", name, at.name, err)
		}
		return ""
	})
	end()
	if restored && r.await(func() string { return saved.judgeRestored(at, name) }) {
		r.did("restore of " + namespaceKind(saved.kind))
	}
	at.kvctl("namespace drop %s --yes", name)
}

// judgeRestored compares a namespace with the point that it was restored from. It describes what keeps it from reading, or returns "".
func (s *savedPoint) judgeRestored(at *site, name string) (problem string) {
	records, err := at.scanRecords(name)
	if err != nil {
		return fmt.Sprintf("%s of %s cannot be scanned: %v", name, at.name, err)
	}
	if s.ledger.era() != s.era {
		return ""
	}
	s.judgeKeys("as restored in "+name, stateOf(records), s.span, s.keysWrittenAt(at))
	if !s.isOneState() {
		return ""
	}
	s.judgeAccounts("as restored in "+name, stateOf(records), s.span)
	return s.judgeLists(at, name)
}
