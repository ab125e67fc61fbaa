package backups

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// parseMoment reads the value of --at. The zero time stands for latest.
func parseMoment(text string, now time.Time) (time.Time, error) {
	if text == "latest" {
		return time.Time{}, nil
	}
	switch at, ok := terminal.ParseTime(text, now); {
	case ok && at.After(now):
		return at, terminal.Usagef("--at is %s, which is in the future: for an earlier day, name it, as in '%s'",
			at.Format("2006-01-02 15:04:05 MST"), now.AddDate(0, 0, -1).Format("2006-01-02 15:04"))
	case ok && at.UnixMilli() > 0 && strings.Contains(text, ":"): // a day alone could mean its beginning or its end
		return at.Truncate(time.Millisecond), nil
	}
	return time.Time{}, terminal.Usagef("--at is %q: want a time such as 14:05, '2026-12-22 14:05:30' or 2026-12-22T13:05:30Z, or latest", text)
}

// momentText writes a moment so that --at takes it.
func momentText(t time.Time) string { return t.Local().Format("2006-01-02 15:04:05.999") }

// fromText writes the beginning of a window as its first whole second. To cut the fraction off would name a moment before it.
func fromText(ms int64) string { return display.LocalTime(ms + 999) }

// addWindows notes in documents of backups up to when the archive continues them.
func addWindows(docs []backupDoc, windows []backup.Window) {
	for _, d := range docs {
		for i := range d.Namespaces {
			ns := &d.Namespaces[i]
			if at := slices.IndexFunc(windows, func(w backup.Window) bool {
				return w.Namespace == ns.Name && !ns.Moment.Before(w.From) && !ns.Moment.After(w.Until)
			}); at >= 0 {
				ns.ChangesUntil, ns.Gap = windows[at].Until.UTC(), windows[at].Gap
			}
		}
	}
}

func writeWindows(w io.Writer, windows []backup.Window) {
	if len(windows) == 0 {
		return
	}
	fmt.Fprintln(w, "\npoints in time for kvctl backup restore --at:")
	t := display.NewTable("NAMESPACE", "FROM", "UNTIL", "GAP AFTER IT")
	for _, window := range windows {
		from, until, gap := fromText(window.From.UnixMilli()), display.LocalTime(window.Until.UnixMilli()), window.Gap
		if from > until { // within one second
			from, until = momentText(window.From), momentText(window.Until)
		}
		if gap == "" {
			gap = "-"
		}
		t.Add(window.Namespace, from, until, gap)
	}
	t.Write(w)
}

// verifyChanges reads the archived changes that continue a backup, and returns how many there are.
func verifyChanges(ctx context.Context, r *backup.Repository, m *backup.Manifest) (total int64, _ error) {
	for i := range m.Namespaces {
		ns := &m.Namespaces[i]
		if ns.Moment == nil {
			continue
		}
		p, err := r.PointAt(ctx, []*backup.Manifest{m}, ns.Name, time.Time{})
		if err != nil {
			return total, err
		}
		n, err := r.VerifyChanges(ctx, p)
		if total += n; err != nil {
			return total, fmt.Errorf("namespace %s: %w", ns.Name, err)
		}
	}
	return total, nil
}
