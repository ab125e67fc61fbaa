package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Selection says from what a whole cluster is restored.
type Selection struct {
	// Backup has the settings and the users.
	Backup *Manifest
	Points []*Point
	// Shortfalls are sentences about what cannot be restored, besides those of the points.
	Shortfalls []string
}

// SelectionOf selects one backup, without the archive.
func SelectionOf(m *Manifest) *Selection {
	s := &Selection{Backup: m, Shortfalls: m.Shortfalls()[:len(m.Failed)]}
	for i := range m.Namespaces {
		s.Points = append(s.Points, PointOf(m, &m.Namespaces[i]))
	}
	return s
}

// Select finds the newest state of each namespace that is not after a time. The zero time stands for no limit. The namespaces are those of
// the last backup of the cluster and of the backups after it, because a namespace that is created later gets a backup of its own.
//
// REQUIRES: there are backups, the oldest first.
func (r *Repository) Select(ctx context.Context, backups []*Manifest, at time.Time) (*Selection, error) {
	if !at.IsZero() {
		first := backups[0]
		if backups = slices.DeleteFunc(slices.Clone(backups), func(m *Manifest) bool { return m.Began.After(at) }); len(backups) == 0 {
			return nil, fmt.Errorf("the cluster %w: the oldest backup began at %s", ErrNotCovered, timeText(first.Began))
		}
	}
	s, since := &Selection{Backup: backups[0]}, 0
	for i, m := range backups {
		if m.OfCluster() {
			s.Backup, since = m, i
		} else if m.Cluster != nil && !s.Backup.OfCluster() {
			s.Backup = m
		}
	}
	var names []string
	failed := map[string]*Manifest{}
	for _, m := range backups[since:] {
		for _, ns := range m.Namespaces {
			names = append(names, ns.Name)
		}
		for _, f := range m.Failed {
			names, failed[f.Namespace] = append(names, f.Namespace), m
		}
	}
	slices.Sort(names)
	reached := at.IsZero()
	for _, name := range slices.Compact(names) {
		p, err := r.nearest(ctx, backups, name, at)
		if err != nil {
			return nil, err
		}
		switch m := failed[name]; {
		case m != nil && p == nil:
			s.lacks("namespace %s is in no backup: %s", name, m.FailureOf(name))
		case p == nil:
			s.lacks("namespace %s is in no backup that was complete at %s", name, timeText(at))
		case m != nil && p.At.Before(m.Began):
			s.lacks("namespace %s lacks the writes after %s, because backup %s could not read it: %s", name, timeText(p.At), m.ID, m.FailureOf(name))
		case p.At.Before(at) && p.Gap == "":
			s.lacks("namespace %s lacks the writes after %s, which were not archived", name, timeText(p.At))
		}
		if p != nil {
			s.Points, reached = append(s.Points, p), reached || p.At.Equal(at)
		}
	}
	if !reached {
		return nil, fmt.Errorf("the cluster %w: the archive has no namespace as it was at %s", ErrNotCovered, timeText(at))
	}
	return s, nil
}

func (s *Selection) lacks(format string, args ...any) {
	s.Shortfalls = append(s.Shortfalls, fmt.Sprintf(format, args...))
}

// Has reports whether a namespace is selected.
func (s *Selection) Has(name string) bool {
	return slices.ContainsFunc(s.Points, func(p *Point) bool { return p.Namespace.Name == name })
}

// nearest returns the newest state of a namespace that is not after a time, or nil.
func (r *Repository) nearest(ctx context.Context, backups []*Manifest, name string, at time.Time) (*Point, error) {
	var scan *Point
	var moments []*Manifest
	for _, m := range backups {
		switch ns := m.Namespace(name); {
		case ns == nil:
		case ns.Moment != nil && (at.IsZero() || !ns.Moment.At().After(at)):
			moments = append(moments, m)
		case ns.Moment == nil && (at.IsZero() || !m.Ended.After(at)):
			scan = PointOf(m, ns)
		}
	}
	if len(moments) == 0 {
		return scan, nil
	}
	p, err := r.PointAt(ctx, moments, name, at)
	if errors.Is(err, ErrNotCovered) { // the archive ends before that time
		p, err = r.PointAt(ctx, moments, name, time.Time{})
	}
	if err == nil && scan != nil && scan.At.After(p.At) {
		return scan, nil
	}
	return p, err
}

// NoteUnused adds a shortfall for what the target has after the selected backup and up to a time, but cannot be used: backups that are
// not among the readable ones, and changes of namespaces without a backup.
func (r *Repository) NoteUnused(ctx context.Context, s *Selection, readable []*Manifest, at time.Time) error {
	files, err := r.files(ctx, backupsDir)
	if err != nil {
		return fmt.Errorf("cannot list the backups in %s: %w", r.target, err)
	}
	for _, f := range files {
		id := strings.TrimPrefix(f.Name, backupsDir)
		if id > s.Backup.ID && (at.IsZero() || id < newID(at.UTC())) && !slices.ContainsFunc(readable, func(m *Manifest) bool { return m.ID == id }) {
			s.lacks("the newer backup %s cannot be read, so what only it has is missing", id)
		}
	}
	if files, err = r.target.List(ctx, changesDir); err != nil {
		return fmt.Errorf("cannot list the changes in %s: %w", r.target, err)
	}
	// seen has the hashed names whose archive is accounted for. A Point with a moment reports its own gap.
	seen, scans := map[string]bool{}, map[string]*Point{}
	for _, p := range s.Points {
		name := r.hashedName(p.Namespace.Name)
		seen[name], scans[name] = p.Namespace.Moment != nil, p
	}
	for _, f := range files {
		seg, ok := parseSegment(f.Name)
		if !ok || seen[seg.name] || seg.to <= hlc.At(s.Backup.Ended.UnixMilli()) || !at.IsZero() && seg.from.Time().After(at) {
			continue
		}
		if p := scans[seg.name]; p == nil {
			seen[seg.name] = true
			s.lacks("a namespace that was created or renamed at about %s has archived changes, but no backup to apply them to", timeText(seg.from.Time()))
		} else if seg.to.Time().After(p.Backup.Ended) {
			seen[seg.name], p.Gap = true, "no backup was made after its archive began"
		}
	}
	return nil
}
