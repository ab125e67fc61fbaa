package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// Point is a moment to which a namespace can be restored: a backup, and the changes from there on.
type Point struct {
	Backup    *Manifest
	Namespace *Namespace
	// At is the last millisecond whose writes count. For a backup without a moment, it is when that began.
	At time.Time
	// Gap is set for the latest moment if the target has later changes that cannot be reached. It says why.
	Gap string

	until    hlc.Timestamp
	segments []segment
	// changedBytes is the size of the changes, once ReadChanges has returned.
	changedBytes int64
}

// PointOf returns a namespace as a backup has it, without later changes.
func PointOf(m *Manifest, ns *Namespace) *Point {
	p := &Point{Backup: m, Namespace: ns, At: m.Began}
	if ns.Moment != nil {
		p.At = ns.Moment.At()
	}
	return p
}

// Replays reports whether the point is later than its backup.
func (p *Point) Replays() bool { return p.Namespace.Moment != nil && p.until > p.Namespace.Moment.Time }

// Shortfalls returns sentences about the writes that the point lacks, although they were meant to be in the target.
func (p *Point) Shortfalls() []string {
	out := p.Backup.shortfallsOf(p.Namespace)
	if p.Gap != "" {
		out = append(out, fmt.Sprintf("the target has later changes of namespace %s, but those right after %s are missing, because %s", p.Namespace.Name, timeText(p.At), p.Gap))
	}
	return out
}

// ErrNotCovered is the error for a moment to which a namespace cannot be restored.
var ErrNotCovered = errors.New("cannot be restored to that point in time")

func timeText(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05") }

// PointAt finds the last of some backups that has a namespace as it was at a time or before, and the changes since. The zero time stands
// for the latest moment that there is.
func (r *Repository) PointAt(ctx context.Context, backups []*Manifest, name string, at time.Time) (*Point, error) {
	refuse := func(format string, args ...any) (*Point, error) {
		return nil, fmt.Errorf("namespace %s %w: %s", name, ErrNotCovered, fmt.Sprintf(format, args...))
	}
	p := &Point{At: at, until: hlc.Max}
	if !at.IsZero() {
		p.until = hlc.At(max(0, at.UnixMilli())+1) - 1
	}
	var next *Moment // the first one after the time
	var scan *Manifest
	for _, m := range backups {
		switch ns := m.Namespace(name); {
		case ns == nil, ns.Regions != nil:
		case ns.Moment == nil:
			scan = m
		case ns.Moment.Time > p.until:
			if next == nil || ns.Moment.Time < next.Time {
				next = ns.Moment
			}
		case p.Namespace == nil || ns.Moment.Time > p.Namespace.Moment.Time:
			p.Backup, p.Namespace = m, ns
		}
	}
	switch {
	case p.Backup == nil && next != nil:
		return refuse("the earliest point in time in a backup is %s", timeText(next.At().Add(time.Second-time.Millisecond)))
	case p.Backup == nil && scan == nil:
		return refuse("no backup has it in full")
	case p.Backup == nil, at.IsZero() && scan != nil && scan.ID > p.Backup.ID:
		return refuse("it had no feed with values when backup %s was made", scan.ID)
	}
	var err error
	if p.segments, err = r.segments(ctx, name); err != nil {
		return nil, err
	}
	moment := p.Namespace.Moment
	to := coveredUntil(p.segments, moment)
	if at.IsZero() {
		p.until, p.At = to, lastMillisecond(to)
		if p.Gap, err = r.gapAfter(ctx, p.segments, moment.ID, to); err != nil {
			return nil, err
		}
	}
	if to >= p.until || at.Equal(moment.At()) {
		p.until = min(p.until, to)
		return p, nil
	}
	gap, err := r.gapAfter(ctx, p.segments, moment.ID, to)
	switch end := timeText(lastMillisecond(to)); {
	case err != nil:
		return nil, err
	case gap != "" && next != nil:
		return refuse("the changes between %s and %s are missing, because %s", end, timeText(next.At().Add(time.Second-time.Millisecond)), gap)
	case gap != "":
		return refuse("the changes after %s are missing, because %s", end, gap)
	case to == moment.Time:
		return refuse("backup %s has it as it was at %s, and no changes were archived after that", p.Backup.ID, end)
	default:
		return refuse("the archived changes end at %s", end)
	}
}

// replayFrom returns the time after which the archive may have changes that the backup lacks. A conditional write may be decided after the
// backup, and yet stand before it in the archive, but only in a segment that was read from the feed after the backup.
func (r *Repository) replayFrom(ctx context.Context, p *Point) (hlc.Timestamp, error) {
	moment := p.Namespace.Moment
	from := moment.Time
	for _, s := range slices.Backward(p.segments) {
		if s.id != moment.ID || s.from >= from || s.to < from || !p.Namespace.Kind.Conditional {
			continue
		}
		switch head, _, err := r.getSegment(ctx, s); {
		case isDamage(err):
		case err != nil:
			return 0, err
		case head.ReadAt > moment.Time:
			from = s.from
		}
	}
	return from, nil
}

// changesUpTo yields the changes between the backup and the moment. It also yields those that the first segment has from before the
// backup: versions decide, and without them a late record could come back although a deletion followed it. Segments after the
// moment are only for openTransactions.
func (r *Repository) changesUpTo(ctx context.Context, p *Point, use func(change) error) (reached hlc.Timestamp, _ error) {
	if !p.Replays() {
		return 0, nil
	}
	reached, err := r.replayFrom(ctx, p)
	if err != nil {
		return 0, err
	}
	var damage error
	var open openTransactions
	for _, s := range p.segments {
		beyond := reached >= p.until
		if beyond && !open.any() || s.from > reached {
			break
		}
		if s.id != p.Namespace.Moment.ID || s.to <= reached {
			continue
		}
		head, changes, err := r.getSegment(ctx, s)
		if isDamage(err) {
			damage = cmp.Or(damage, err) // another segment may have the same changes
			continue
		}
		if err != nil {
			return 0, err
		}
		for _, c := range changes {
			if c.time > p.until || beyond && !open.awaits(c) {
				continue
			}
			if !beyond && head.WholeBy > p.until {
				open.note(c)
			}
			if err := use(c); err != nil {
				return 0, err
			}
		}
		open.pass(s.to, head.WholeBy)
		reached, damage = s.to, nil
	}
	if reached < p.until {
		return reached, fmt.Errorf("the changes after %s cannot be read: %w", timeText(lastMillisecond(reached)), damage)
	}
	return reached, nil
}

// ReadChanges reads the changes of a point. If a file is damaged, it moves the point back to the last moment before that, and sets Gap.
func (r *Repository) ReadChanges(ctx context.Context, p *Point) error {
	reached, err := r.changesUpTo(ctx, p, func(c change) error {
		p.changedBytes += sortedBytes(1, int64(len(c.key)+len(c.value)))
		return ctx.Err()
	})
	if !isDamage(err) {
		return err
	}
	p.until, p.At, p.Gap = reached, lastMillisecond(reached), "a file is unusable: "+errors.Unwrap(err).Error()
	return nil
}

// VerifyChanges reads the changes between a backup and a moment, and returns how many there are.
func (r *Repository) VerifyChanges(ctx context.Context, p *Point) (n int64, err error) {
	_, err = r.changesUpTo(ctx, p, func(c change) error {
		if c.time > p.Namespace.Moment.Time {
			n++
		}
		return nil
	})
	// If no segment continues the backup, the archive may have begun later, or its old segments were deleted on purpose.
	if err == nil && p.Gap == gapInTarget && p.until > p.Namespace.Moment.Time {
		err = fmt.Errorf("the archive %w after %s: %s", ErrDamaged, timeText(p.At), p.Gap)
	}
	return n, err
}

// RecordsAt returns the records with a prefix that a namespace had at a moment, in the order of their keys. Before the first one, it reads
// and sorts all changes.
func (r *Repository) RecordsAt(ctx context.Context, p *Point, prefix []byte) iter.Seq2[Record, error] {
	return r.RecordsAtFrom(ctx, p, prefix, nil)
}

// RecordsAtFrom is RecordsAt without the records before a key at which a part begins.
func (r *Repository) RecordsAtFrom(ctx context.Context, p *Point, prefix, start []byte) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		changes := r.newSorter(p.Namespace.Kind)
		defer changes.close()
		_, err := r.changesUpTo(ctx, p, func(c change) error {
			isWanted := bytes.HasPrefix(c.key, prefix) && bytes.Compare(c.key, start) >= 0
			if !isWanted && !changes.isClearing(c) {
				return nil
			}
			return cmp.Or(ctx.Err(), changes.add(c))
		})
		next, part := changes.sorted(), 0
		var head *change
		if err == nil {
			head, err = next()
		}
		// pass yields the changes before a key, or all if that is nil, and reports whether more is wanted.
		pass := func(key []byte) bool {
			for ; err == nil && head != nil && (key == nil || bytes.Compare(head.key, key) < 0); head, err = next() {
				if !head.deleted && !yield(Record{head.key, head.value, head.version, head.expiresAt, part}, nil) {
					return false
				}
			}
			if err != nil {
				yield(Record{}, err)
			}
			return err == nil
		}
		for rec, failed := range r.RecordsFrom(ctx, p.Namespace, prefix, start) {
			if err = cmp.Or(err, failed); !pass(rec.Key) {
				return
			}
			part = rec.step
			if changes.clears(rec.Key, rec.Version) {
				continue
			}
			if head != nil && bytes.Equal(head.key, rec.Key) {
				if head.replaces(&entry{version: rec.Version}) {
					continue // the change is yielded before the next record
				}
				head, err = next()
			}
			if !yield(rec, nil) {
				return
			}
		}
		pass(nil)
	}
}
