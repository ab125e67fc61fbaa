package backups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
)

// This file chooses the backups and the archived changes that a restore reads.

// candidates returns the backup with an identifier, or all that can be read if that is empty. There is at least one.
func (r *restore) candidates(ctx context.Context, id string) ([]*backup.Manifest, error) {
	if id != "" {
		m, err := r.from.Backup(ctx, id)
		if err != nil {
			return nil, err
		}
		return []*backup.Manifest{r.withRules(ctx, m)}, nil
	}
	all, err := r.from.Backups(ctx)
	switch {
	case len(all) > 0 && errors.Is(err, backup.ErrDamaged):
		r.term.Warn("%s", err)
		return all, nil
	case len(all) == 0 && err == nil:
		return nil, fmt.Errorf("%w in %s", backup.ErrNoBackups, r.from)
	}
	return all, err
}

// withRules returns a backup with the partition rules that an older kvctl has left out, as far as other backups have them.
func (r *restore) withRules(ctx context.Context, m *backup.Manifest) *backup.Manifest {
	if m.PredatesPartitions() {
		all, _ := r.from.Backups(ctx) // the restore needs none of the others
		if i := slices.IndexFunc(all, func(other *backup.Manifest) bool { return other.ID == m.ID }); i >= 0 {
			return all[i]
		}
	}
	return m
}

// findBackup finds the namespace in the backup with an identifier, or else in the newest one that has it: later ones may be partial.
func (r *restore) findBackup(ctx context.Context, id string) (*backup.Point, error) {
	m, err := r.from.Backup(ctx, id)
	if err != nil {
		return nil, err
	}
	has := func(m *backup.Manifest) bool { return m.Namespace(r.namespace) != nil }
	if id == "" && m.Partial && !has(m) {
		earlier, err := r.from.NewestReadable(ctx, has)
		if err != nil {
			return nil, err
		}
		if earlier != nil {
			r.term.Sayf("using backup %s, because the newest one, %s, has other namespaces only", earlier.ID, m.ID)
		}
		m = cmp.Or(earlier, m)
	}
	if why := m.FailureOf(r.namespace); why != "" {
		return nil, fmt.Errorf("backup %s lacks namespace %s: %s", m.ID, r.namespace, why)
	}
	if m = r.withRules(ctx, m); !has(m) {
		return nil, fmt.Errorf("backup %s has no namespace %s: kvctl backup ls shows those that it has", m.ID, r.namespace)
	}
	p := backup.PointOf(m, m.Namespace(r.namespace))
	r.sayLaterChanges(ctx, p)
	return p, nil
}

// sayLaterChanges warns if the archive reaches further than a backup that is restored without it.
func (r *restore) sayLaterChanges(ctx context.Context, p *backup.Point) {
	if p.Namespace.Moment == nil {
		return
	}
	name := p.Namespace.Name
	if latest, err := r.from.PointAt(ctx, []*backup.Manifest{p.Backup}, name, time.Time{}); err != nil {
		r.term.Warn("it is not known whether the archive has later changes of namespace %s: %s", name, err)
	} else if latest.Replays() {
		r.term.Warn("the archive reaches further than the backup: namespace %s is restored as it was at %s. For its changes until %s, add --at latest",
			name, momentText(p.At), momentText(latest.At))
	}
}

// findMoment finds the backup and the changes for --at. A command may name the backup, in case the last one before the moment is damaged.
func (r *restore) findMoment(ctx context.Context, id string, at time.Time) (*backup.Point, error) {
	all, err := r.candidates(ctx, id)
	if err != nil {
		return nil, err
	}
	p, err := r.from.PointAt(ctx, all, r.namespace, at)
	if err == nil {
		err = r.from.ReadChanges(ctx, p)
	}
	if err != nil {
		return nil, adviceOnMoments(err)
	}
	if !at.IsZero() && p.Gap != "" {
		return nil, fmt.Errorf("nothing was restored: the changes after %s cannot be read, because %s", momentText(p.At), p.Gap)
	}
	r.term.Sayf("restoring namespace %s as it was at %s", r.namespace, momentText(p.At))
	return p, nil
}

// missedLater returns a sentence for each backup after the point that could not read its namespace, or only in some regions. Of each
// kind, it names only the newest.
func (r *restore) missedLater(ctx context.Context) ([]string, error) {
	var failed, regional []string
	_, err := r.from.NewestReadable(ctx, func(m *backup.Manifest) bool {
		switch ns, why := m.Namespace(r.namespace), m.FailureOf(r.namespace); {
		case !m.Began.After(r.point.At):
		case why != "" && failed == nil:
			failed = []string{fmt.Sprintf("namespace %s lacks the writes after %s, because backup %s could not read it: %s", r.namespace, momentText(r.point.At), m.ID, why)}
		case ns != nil && ns.Regions != nil && regional == nil:
			regional = []string{fmt.Sprintf("backup %s has later writes of some regions: to restore these, leave --at out", m.ID)}
		}
		return m.ID <= r.point.Backup.ID
	})
	return append(failed, regional...), err
}

// findAll finds what --cluster restores. If the command names a backup and no moment, that is exactly this backup.
func (r *restore) findAll(ctx context.Context, id string, at time.Time) (*backup.Selection, error) {
	all, err := r.candidates(ctx, id)
	if err != nil {
		return nil, err
	}
	if id != "" && r.at == "" {
		s := backup.SelectionOf(all[0])
		for _, p := range s.Points {
			r.sayLaterChanges(ctx, p)
		}
		return s, nil
	}
	s, err := r.from.Select(ctx, all, at)
	if err == nil && id == "" {
		err = r.from.NoteUnused(ctx, s, all, at)
	}
	return s, adviceOnMoments(err)
}

func adviceOnMoments(err error) error {
	if errors.Is(err, backup.ErrNotCovered) {
		return fmt.Errorf("%w\nkvctl backup ls shows the points in time that can be restored. "+
			"They need a namespace with a feed, and kvctl backup schedule --continuous, which writes changes every minute", err)
	}
	return err
}
