package backup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// SegmentEvery is how often the schedule writes the changes of a namespace, unless they are as large as a part sooner.
const SegmentEvery = time.Minute

// Stretch is the newest time of which the archive has all changes of a namespace.
type Stretch struct {
	// The changes are those after From, up to and with To.
	From, To hlc.Timestamp
	// Gap says why changes before From are missing, if they are.
	Gap string
}

// Until returns the last millisecond that is complete.
func (s Stretch) Until() time.Time { return lastMillisecond(s.To) }

// archiver writes the feed of a namespace.
type archiver struct {
	*Repository
	feed  Feed
	name  string // hashed
	every time.Duration
	wrote func(Stretch)
	// stretch ends where the next segment begins, and gap is for the head of that one.
	stretch Stretch
	gap     string
}

// Archive writes the changes of a namespace that has a Feed to the target, until ctx ends or something fails. It continues after the last
// segment in the target, so any machine can take over, and two may write at the same time. If the log no longer has the changes after that
// segment, it continues after the newest backup, which may be nil, or else from now on, and notes the gap.
//
// wrote is called with what the target has, at the beginning and after each segment.
func (r *Repository) Archive(ctx context.Context, ns *Namespace, newest *Moment, every time.Duration, wrote func(Stretch)) error {
	a := &archiver{Repository: r, feed: ns.Feed, name: r.hashedName(ns.Name), every: every, wrote: wrote}
	segments, err := r.segments(ctx, ns.Name)
	if err != nil {
		return err
	}
	from, err := a.resume(ctx, segments)
	if err != nil {
		return err
	}
	for {
		if from.Token == nil {
			if newest != nil && newest.ID == a.feed.ID() && newest.Time > a.stretch.To {
				from = newest.Mark
				a.stretch.To = from.Time
			} else {
				var now hlc.Timestamp
				if now, from, err = begin(ctx, a.feed); err != nil {
					return err
				}
				a.stretch.To = max(now, a.stretch.To+1) // the feed may have parts of transactions before that
			}
			a.stretch.From, a.stretch.Gap = a.stretch.To, a.gap
		}
		if err := a.write(ctx, from); !errors.Is(err, client.ErrTokenTooOld) {
			return err
		} else if a.gap == "" {
			a.gap = gapInLog
		}
		from = Mark{}
	}
}

// The reasons for gaps.
const (
	gapInLog    = "the log of the namespace no longer had the changes when they were to be archived"
	gapBySwap   = "another namespace took the name"
	gapInTarget = "the target lacks the files with the changes of that time"
)

// resume returns the mark after the last segment that can be read. It has no token if there is no such segment of this namespace.
func (a *archiver) resume(ctx context.Context, segments []segment) (Mark, error) {
	byEnd := slices.SortedFunc(slices.Values(segments), func(a, b segment) int { return cmp.Compare(b.to, a.to) })
	for _, last := range byEnd {
		if last.id != a.feed.ID() {
			a.stretch.To, a.gap = last.to, gapBySwap
			break
		}
		head, _, err := a.getSegment(ctx, last)
		if isDamage(err) {
			continue // the log may still have its changes
		}
		if err != nil {
			return Mark{}, err
		}
		first := last
		for _, s := range byEnd {
			if s.id == last.id && s.to >= first.from && s.from < first.from {
				first = s
			}
		}
		firstHead, _, err := a.getSegment(ctx, first)
		if err != nil && !isDamage(err) {
			return Mark{}, err
		}
		a.stretch = Stretch{first.from, last.to, firstHead.Gap}
		a.wrote(a.stretch)
		return Mark{Time: last.to, Token: head.Token}, nil
	}
	return Mark{}, nil
}

// write follows the feed, and returns why that has ended.
func (a *archiver) write(ctx context.Context, from Mark) error {
	var changes []change
	var mark Mark     // the last watermark
	var due time.Time // the first segment is written at once
	size, complete := 0, 0
	flush := func() error {
		if mark.Time <= a.stretch.To {
			return nil
		}
		s := segment{a.name, a.feed.ID(), a.stretch.To, mark.Time}
		if err := a.putSegment(ctx, s, segmentHead{Token: mark.Token, Gap: a.gap, ReadAt: mark.ReadAt}, changes[:complete]); err != nil {
			return err
		}
		changes, size, complete, due = nil, 0, 0, time.Now().Add(a.every)
		a.stretch.To, a.gap = mark.Time, ""
		a.wrote(a.stretch)
		return nil
	}
	err := follow(ctx, a.feed, from, func(c change) error {
		changes, size = append(changes, c), size+c.size()
		return nil
	}, func(m Mark) (more bool, err error) {
		if err := a.feed.Check(ctx); err != nil {
			return false, err
		}
		if mark, complete = m, len(changes); size >= a.partBytes || !time.Now().Before(due) {
			err = flush()
		}
		return err == nil, err
	})
	if errors.Is(err, ErrNotWritten) || ctx.Err() != nil {
		return err
	}
	// If the namespace was dropped by mistake, its last minute matters most, and no log has it any longer.
	return cmp.Or(flush(), err)
}
