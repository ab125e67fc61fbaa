package console

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/present/view"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

var namespacesPage = &page{name: "namespaces", Title: "Namespaces", Link: "namespaces", live: []string{"table", "use", "keys"}, update: drawNamespaces}

// maxRows bounds the namespaces of a table or a list.
const maxRows = 100

const unknown = "unknown"

var errNoNamespace = errors.New("there is no namespace that you may use; an operator can create one with kvctl namespace create NAME --redis")

type namespacesData struct {
	// Rows are the first of Matching namespaces with the Filter in their names, of Count.
	Rows            []namespaceRow
	Filter          string
	Count, Matching int
	// Backups and Feeds are set if the table needs their columns.
	Backups, Feeds bool
	// Remarks say what is not known.
	Remarks []string
	// Use has the busiest namespaces, or is nil if that is not known.
	Use *display.Table
	// HotKeys is nil if NoKeys says why.
	HotKeys *display.Table
	NoKeys  string
	// Largest and Busiest are nil, too, if there are no partitions.
	Largest, Busiest *display.Table
}

type namespaceRow struct {
	Name, Status, Size, Keys, Backup, Watches string
	N                                         int
	// Settings are those that differ from the defaults.
	Settings string
}

func drawNamespaces(l *pageView) (any, error) {
	t, seen, err := l.namespaces()
	if err != nil {
		return nil, err
	}
	d := &namespacesData{Filter: l.form.Get("name"), Count: len(seen), Backups: t.Settings.Backup.Target != "", NoKeys: l.cfg.NoKeys}
	seen = slices.DeleteFunc(seen, func(ns *topology.Namespace) bool { return !strings.Contains(ns.Name, d.Filter) })
	slices.SortFunc(seen, func(a, b *topology.Namespace) int { return display.CompareNames(a.Name, b.Name) })
	d.Matching, seen = len(seen), seen[:min(len(seen), maxRows)]
	for _, ns := range seen {
		settings := append(unusualSettings(ns), view.NamespaceNotes(t, ns)...)
		if ns.Strength() == quorum.Eventual {
			settings = append(settings, "a read may miss recent writes")
		}
		row := namespaceRow{Name: ns.Name, Status: unknown, N: ns.N, Settings: strings.Join(settings, ", "), Size: unknown, Keys: unknown, Backup: unknown}
		if ns.Feed.On() {
			row.Watches, d.Feeds = unknown, true
		}
		d.Rows = append(d.Rows, row)
	}
	s, err := l.state()
	if err != nil {
		d.Remarks, d.NoKeys = []string{"Sizes, backups and watches are not known: " + err.Error()}, err.Error()
		return d, nil
	}
	backup := l.backupAges(t)
	for i, ns := range seen {
		d.Rows[i].Status, d.Rows[i].Backup = view.HealthUnavailable, backup(ns)
		j := slices.IndexFunc(s.health.Namespaces, func(h view.NamespaceHealthDoc) bool { return h.Name == ns.Name && h.Served() })
		if j >= 0 && s.health.Namespaces[j].LacksReplicas {
			d.Rows[i].Status = view.HealthDegraded
		} else if j >= 0 {
			d.Rows[i].Status = view.HealthOK
		}
	}
	u, err := l.session.usage.get(l.ctx)
	if err == nil && len(u.silent) >= u.nodes {
		err = errors.New("no node answers")
	}
	if err != nil {
		d.Remarks, d.NoKeys = []string{"Sizes and watches are not known: " + err.Error()}, err.Error()
		return d, nil
	}
	if d.addUsage(l, t, seen, u); l.now.Sub(u.at) > 2*l.session.usage.every {
		d.Remarks = append(d.Remarks, fmt.Sprintf("Sizes, watches and hot keys are %s old, because the nodes are slow to count.", display.DurationText(l.now.Sub(u.at).Round(time.Second))))
	}
	return d, nil
}

// unusualSettings returns a phrase for each setting that differs from its default. The kind has the name that kvctl namespace ls prints.
func unusualSettings(ns *topology.Namespace) []string {
	plain := *ns
	plain.Conditional, plain.Partition = false, partition.Rule{}
	if ns.KindText() == plain.KindText() {
		return ns.Unusual()
	}
	return append([]string{ns.KindText()}, plain.Unusual()...)
}

func (d *namespacesData) addUsage(l *pageView, t *topology.Topology, seen []*topology.Namespace, u *usage) {
	for i, ns := range seen {
		d.Rows[i].Size, d.Rows[i].Keys = display.SizeText(u.sizes[ns.ID].Bytes), display.CountText(u.sizes[ns.ID].Keys)
		if ns.Feed.On() {
			d.Rows[i].Watches = display.CountText(u.watches[ns.Name])
		}
	}
	if len(u.silent) > 0 {
		d.Remarks = append(d.Remarks, fmt.Sprintf("The figures may be too small, because %d of %s did not answer: %s.",
			len(u.silent), display.Plural(u.nodes, "node"), strings.Join(few(u.silent), ", ")))
	}
	d.Use, _ = view.BusiestNamespaces(t, u.requests, 10)
	hot := topology.Convert(u.hotKeys, func(r *adminv1.GetHotKeysResponse) *adminv1.GetHotKeysResponse {
		r = proto.CloneOf(r) // all viewers share it
		for _, k := range r.GetKeys() {
			if !l.mayRead(t, k.GetNamespaceId()) {
				k.Key = nil
			}
		}
		for _, p := range r.GetPartitions() {
			if !l.maySeePartitions(t, p.GetNamespaceId()) {
				p.Key = nil
			}
		}
		for _, p := range r.GetLargest() {
			if !l.maySeePartitions(t, p.GetNamespaceId()) {
				p.Key = nil
			}
		}
		return r
	})
	if d.NoKeys == "" {
		d.HotKeys, _ = view.HotKeys(t, hot, 10)
	}
	if d.NoKeys == "" && t.HasPartitions() {
		d.Largest, _ = view.LargestPartitions(t, hot, 10)
		d.Busiest, _ = view.BusiestPartitions(t, hot, 10)
	}
}

// mayRead reports whether the viewer may see the keys of a namespace. The nodes tell this process all of them.
func (l *pageView) mayRead(t *topology.Topology, namespace uint32) bool {
	ns := t.NamespaceByID(namespace)
	return ns != nil && l.viewer.May(ns.Name, topology.Read) == nil
}

// maySeePartitions is mayRead for partition keys. That of a shard is only its number.
func (l *pageView) maySeePartitions(t *topology.Topology, namespace uint32) bool {
	ns := t.NamespaceByID(namespace)
	return (ns != nil && ns.IsSharded()) || l.mayRead(t, namespace)
}

// backupAges returns a function that says how old the last regular backup of a namespace is.
func (l *pageView) backupAges(t *topology.Topology) func(*topology.Namespace) string {
	schedule := t.Settings.Backup
	if schedule.Target == "" {
		return func(*topology.Namespace) string { return "" }
	}
	operations, err := l.session.operations.get(l.ctx)
	began := view.BackupsOf(schedule, operations.GetBackup()).GetNewestMs()
	// The leader only knows when the backup began. A namespace that has not changed since the epoch of that time is in it.
	changes, _ := l.session.changes.get(l.ctx)
	epoch, otherExceptions := uint64(0), false
	for _, c := range changes {
		if c.GetAtMs() < began {
			epoch = max(epoch, c.GetEpoch())
		} else if strings.Contains(c.GetWhat(), "backup.except") {
			otherExceptions = true
		}
	}
	return func(ns *topology.Namespace) string {
		age := display.DurationText(l.now.Sub(time.UnixMilli(int64(began))).Round(time.Second)) + " ago"
		switch {
		case slices.Contains(strings.Split(schedule.Except, ","), ns.Name):
			return "left out"
		case err != nil:
			return unknown
		case began == 0:
			return "none known"
		case ns.ChangedEpoch > epoch:
			return age + ", if it existed then"
		case otherExceptions:
			return age + ", unless it was left out then"
		}
		return age
	}
}
