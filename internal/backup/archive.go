package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
)

// changesDir has the archive: the feeds of namespaces, cut into segments.
const changesDir = "changes/"

// segment is a file with all changes of a namespace after a time, up to and with another one. Its name says which, so a listing shows
// what can be restored.
type segment struct {
	// name is a hash of the name that the namespace had during that time.
	name     string
	id       uint32
	from, to hlc.Timestamp
}

// segmentHead is what a segment has besides changes.
type segmentHead struct {
	// Token continues the feed after the segment.
	Token []byte `json:"token"`
	// Gap says why changes before the segment are missing, if they are.
	Gap string `json:"gap,omitempty"`
	// ReadAt is that of the last watermark.
	ReadAt hlc.Timestamp `json:"read_at,omitempty"`
	// WholeBy is only in segments of format 4: see openTransactions.
	WholeBy hlc.Timestamp `json:"whole_by,omitempty"`
}

var segmentFile = regexp.MustCompile(`^changes/[0-9a-f]{2}/([0-9a-f]{16})-([0-9a-f]{8})-([0-9a-f]{16})-([0-9a-f]{16})$`)

func (r *Repository) hashedName(namespace string) string {
	return r.key.nameOf([]byte("changes of " + namespace))[:16]
}

func (s segment) path() string {
	return fmt.Sprintf("%s%s/%s-%08x-%016x-%016x", changesDir, s.name[:2], s.name, s.id, uint64(s.from), uint64(s.to))
}

func parseSegment(path string) (segment, bool) {
	m := segmentFile.FindStringSubmatch(path)
	if m == nil {
		return segment{}, false
	}
	number := func(hex string) uint64 {
		n, _ := strconv.ParseUint(hex, 16, 64) // the pattern admits nothing else
		return n
	}
	s := segment{m[1], uint32(number(m[2])), hlc.Timestamp(number(m[3])), hlc.Timestamp(number(m[4]))}
	return s, s.path() == path
}

// segments returns the segments of all namespaces that have had a name, in the order of their beginnings. They overlap where two nodes
// wrote at the same time.
func (r *Repository) segments(ctx context.Context, namespace string) (out []segment, _ error) {
	name := r.hashedName(namespace)
	files, err := r.target.List(ctx, changesDir+name[:2]+"/")
	if err != nil {
		return nil, fmt.Errorf("cannot list the changes in %s: %w", r.target, err)
	}
	for _, f := range files {
		if s, ok := parseSegment(f.Name); ok && s.name == name {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b segment) int { return cmp.Or(cmp.Compare(a.from, b.from), cmp.Compare(a.to, b.to)) })
	return out, nil
}

// putSegment writes a hash, the head and the changes. The hash covers the name of the file, which says what it has.
func (r *Repository) putSegment(ctx context.Context, s segment, head segmentHead, changes []change) error {
	b, err := json.Marshal(head)
	if err != nil {
		return err
	}
	b = appendChanges(append(b, '\n'), changes)
	file, err := r.seal(append([]byte(r.segmentSum(s, b)+"\n"), b...))
	// A share that is no longer mounted looks like an empty directory, and accepts files.
	if err == nil {
		_, err = r.target.Get(ctx, labelFile)
	}
	if err == nil {
		err = r.target.Put(ctx, s.path(), file)
	}
	if err != nil {
		return fmt.Errorf("%w %s: %w", ErrNotWritten, r.target, err)
	}
	return nil
}

// ErrNotWritten is the error of Archive if the target does not accept a file. Another machine may be able to write it.
var ErrNotWritten = errors.New("cannot write changes to")

func (r *Repository) segmentSum(s segment, content []byte) string {
	return r.key.nameOf([]byte(s.path() + r.key.nameOf(content)))
}

func (r *Repository) getSegment(ctx context.Context, s segment) (head segmentHead, changes []change, _ error) {
	file, err := r.target.Get(ctx, s.path())
	if err != nil {
		return head, nil, fmt.Errorf("cannot read %s from %s: %w", s.path(), r.target, err)
	}
	content, err := r.open(file)
	sum, content, _ := bytes.Cut(content, []byte("\n"))
	if err == nil && string(sum) != r.segmentSum(s, content) {
		err = errors.New("its content does not fit its hash")
	}
	line, content, _ := bytes.Cut(content, []byte("\n"))
	if err == nil {
		err = json.Unmarshal(line, &head)
	}
	if err == nil {
		changes, err = decodeChanges(content)
	}
	if err != nil {
		return head, nil, fmt.Errorf("%s in %s %w: %w", s.path(), r.target, ErrDamaged, err)
	}
	return head, changes, nil
}

// coveredUntil returns up to when segments have all changes after a moment.
func coveredUntil(segments []segment, m *Moment) hlc.Timestamp {
	to := m.Time
	for _, s := range segments {
		if s.id == m.ID && s.from <= to {
			to = max(to, s.to)
		}
	}
	return to
}

// gapAfter says why the changes after a time are missing, or returns "" if the archive just ends there.
func (r *Repository) gapAfter(ctx context.Context, segments []segment, id uint32, t hlc.Timestamp) (string, error) {
	i := slices.IndexFunc(segments, func(s segment) bool { return s.from > t || s.id != id && s.to > t })
	if i < 0 {
		return "", nil
	}
	head, _, err := r.getSegment(ctx, segments[i])
	if isDamage(err) {
		err = nil
	}
	return cmp.Or(head.Gap, gapInTarget), err
}

// Window is a time to any moment of which a namespace can be restored.
type Window struct {
	Namespace   string
	From, Until time.Time
	// Gap says why the changes after Until are missing. It is empty if the archive has no later ones.
	Gap string
}

// Windows returns the windows that some backups, the oldest first, and the archive make together, by namespace and time.
func (r *Repository) Windows(ctx context.Context, backups []*Manifest) (out []Window, _ error) {
	moments := map[string][]*Moment{}
	for _, m := range backups {
		for i := range m.Namespaces {
			if ns := &m.Namespaces[i]; ns.Moment != nil {
				moments[ns.Name] = append(moments[ns.Name], ns.Moment)
			}
		}
	}
	for name, some := range moments {
		segments, err := r.segments(ctx, name)
		if err != nil {
			return nil, err
		}
		slices.SortFunc(some, func(a, b *Moment) int { return cmp.Compare(a.Time, b.Time) })
		covered := hlc.Timestamp(0)
		for _, m := range some {
			to := coveredUntil(segments, m)
			if to == m.Time || to <= covered {
				continue
			}
			gap, err := r.gapAfter(ctx, segments, m.ID, to)
			if err != nil {
				return nil, err
			}
			out, covered = append(out, Window{name, m.At(), lastMillisecond(to), gap}), to
		}
	}
	slices.SortStableFunc(out, func(a, b Window) int { return cmp.Compare(a.Namespace, b.Namespace) })
	return out, nil
}

// deleteChanges deletes the segments that no restore of the remaining backups would read. Those of a namespace without backups remain for
// a while, because its first one may follow.
//
// REQUIRES: no backup is under way.
func (r *Repository) deleteChanges(ctx context.Context, remaining []*Manifest, now time.Time) (freed int64, _ error) {
	needed, err := r.neededFrom(ctx, remaining)
	if err != nil {
		return 0, err
	}
	files, err := r.target.List(ctx, changesDir)
	if err != nil {
		return 0, fmt.Errorf("cannot list the changes in %s: %w", r.target, err)
	}
	for _, f := range files {
		s, ok := parseSegment(f.Name)
		from, backedUp := needed[segment{name: s.name, id: s.id}]
		if !ok || backedUp && s.to >= from || !backedUp && now.Sub(f.Modified.Add(-r.ahead)) < graceOfObjects {
			continue
		}
		if err := r.target.Delete(ctx, f.Name); err != nil {
			return freed, err
		}
		freed += f.Size
	}
	return freed, nil
}

// neededFrom returns, by the name and id of segments, the time from which the oldest of some backups is replayed.
func (r *Repository) neededFrom(ctx context.Context, backups []*Manifest) (map[segment]hlc.Timestamp, error) {
	oldest := map[segment]*Namespace{}
	for _, m := range backups {
		for i := range m.Namespaces {
			if ns := &m.Namespaces[i]; ns.Moment != nil {
				if of := (segment{name: r.hashedName(ns.Name), id: ns.Moment.ID}); oldest[of] == nil || ns.Moment.Time < oldest[of].Moment.Time {
					oldest[of] = ns
				}
			}
		}
	}
	needed := map[segment]hlc.Timestamp{}
	for of, ns := range oldest {
		segments, err := r.segments(ctx, ns.Name)
		if err == nil {
			needed[of], err = r.replayFrom(ctx, &Point{Namespace: ns, segments: segments})
		}
		if err != nil {
			return nil, err
		}
	}
	return needed, nil
}
