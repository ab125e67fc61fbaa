package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

// tally counts the whole backups from which a namespace can be restored. A later backup of everything without the namespace counts,
// too: the namespace had been dropped by then, and its last backups would otherwise stay for ever.
type tally struct {
	complete int
	// withUsers is how many of the complete ones could read the users.
	withUsers int
	// others is by how much the number of a namespace differs from complete.
	others map[string]int
}

func (t *tally) add(m *Manifest) {
	if !m.OfCluster() {
		for i := range m.Namespaces {
			if ns := &m.Namespaces[i]; ns.whole() {
				t.others[ns.Name]++
			}
		}
		return
	}
	t.complete++
	if !m.lacksUsers() {
		t.withUsers++
	}
	for _, name := range m.LeftOut() {
		t.others[name]--
	}
}

func (m *Manifest) lacksUsers() bool { return m.Cluster != nil && m.Cluster.NoAccess != "" }

// replaces reports whether a backup can be deleted because all of its namespaces have enough later ones. The settings and users of
// the cluster, which complete backups have, must not be lost either.
func (t *tally) replaces(m *Manifest, keep int) bool {
	if m.OfCluster() && (t.complete < keep || t.withUsers < keep && !m.lacksUsers()) {
		return false
	}
	for i := range m.Namespaces {
		if t.complete+t.others[m.Namespaces[i].Name] < keep {
			return false
		}
	}
	return true
}

// LeftOut returns the namespaces that a backup of the cluster lacks, though they may exist: those that the schedule leaves out, those
// that were dropped or renamed while the backup was made, and those that could not be read in full.
func (m *Manifest) LeftOut() (out []string) {
	names := slices.Clone(m.Missed)
	for _, f := range m.Failed {
		names = append(names, f.Namespace)
	}
	for _, ns := range m.Namespaces {
		if !ns.whole() {
			out = append(out, ns.Name)
		}
	}
	if m.Cluster != nil {
		names = append(strings.Split(m.Cluster.Settings["backup.except"], ","), names...)
	}
	for _, name := range names {
		if name != "" && name != "-" && m.Namespace(name) == nil && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// Obsolete returns which of all backups can be deleted so that each namespace keeps some whole ones, and all that are younger than
// keepFor. damage is why some of the others do not count.
func (r *Repository) Obsolete(ctx context.Context, all []*Manifest, keep int, keepFor time.Duration, now time.Time) (ids []string, damage, _ error) {
	obsolete := func(whole func(*Manifest) (bool, error)) (out []string, _ error) {
		later := tally{others: map[string]int{}}
		for i := len(all) - 1; i >= 0; i-- {
			m := all[i]
			if later.replaces(m, keep) && (keepFor == 0 || now.Sub(m.Began) > keepFor) {
				out = append(out, m.ID)
				continue
			}
			ok, err := whole(m)
			if err != nil {
				return nil, err
			}
			if ok {
				later.add(m)
			}
		}
		return out, nil
	}
	// Usually nothing can be deleted even if all backups are whole. Then none is read.
	if ids, _ := obsolete(func(*Manifest) (bool, error) { return true, nil }); len(ids) == 0 {
		return nil, nil, nil
	}
	inspection, err := r.inspect(ctx)
	if err != nil {
		return nil, nil, err
	}
	ids, err = obsolete(func(m *Manifest) (bool, error) {
		err := inspection.check(ctx, m)
		if err != nil && !isDamage(err) {
			return false, err
		}
		damage = errors.Join(damage, err)
		return err == nil, nil
	})
	return ids, damage, err
}

// Prune deletes the backups that a schedule no longer keeps: each namespace keeps its newest whole ones, and all that are younger
// than keepFor remain. A backup that cannot be read remains, and is in the error. It does not prevent that others are deleted.
func (r *Repository) Prune(ctx context.Context, keep int, keepFor time.Duration, now time.Time) error {
	all, unreadable := r.Backups(ctx)
	old, damage, err := r.Obsolete(ctx, all, keep, keepFor, now)
	if err == nil && len(old) > 0 {
		_, err = r.Delete(ctx, old, now)
	}
	return cmp.Or(err, errors.Join(unreadable, damage))
}
