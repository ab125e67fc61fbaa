package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

// Moment says that a backup has exactly the writes of a namespace up to a watermark.
type Moment struct {
	Mark
	// ID identifies the namespace in its cluster.
	ID uint32 `json:"id"`
}

// At returns the moment to the millisecond.
func (m *Moment) At() time.Time { return time.UnixMilli(m.Time.Millis()) }

// Moments has the moments of some backups, by their identifiers and the names of the namespaces.
type Moments map[string]map[string]*Moment

// Moments returns those of all backups in which no damage is known. It reads only the manifests that are not among those known.
func (r *Repository) Moments(ctx context.Context, known Moments) (Moments, error) {
	files, err := r.files(ctx, backupsDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the backups in %s: %w", r.target, err)
	}
	notes, err := r.target.List(ctx, damagedDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the damaged backups in %s: %w", r.target, err)
	}
	out := Moments{}
	for _, f := range files {
		id := strings.TrimPrefix(f.Name, backupsDir)
		if slices.ContainsFunc(notes, func(note File) bool { return note.Name == damagedDir+id }) {
			continue
		}
		if out[id] = known[id]; out[id] != nil {
			continue
		}
		out[id] = map[string]*Moment{}
		m, err := r.Backup(ctx, id)
		if errors.Is(err, ErrDamaged) {
			continue
		}
		if err != nil {
			return nil, err
		}
		for i := range m.Namespaces {
			if ns := &m.Namespaces[i]; ns.Moment != nil {
				out[id][ns.Name] = ns.Moment
			}
		}
	}
	return out, nil
}

// Of returns the first and the last moment of a namespace from a time on, or nil.
func (all Moments) Of(name string, id uint32, from hlc.Timestamp) (first, last *Moment) {
	for _, some := range all {
		m := some[name]
		if m == nil || m.ID != id || m.Time < from {
			continue
		}
		if first == nil || m.Time < first.Time {
			first = m
		}
		if last == nil || m.Time > last.Time {
			last = m
		}
	}
	return first, last
}

// capturesAtOnce is how many namespaces may wait for their watermark while the next one is scanned. Each waits for several seconds.
const capturesAtOnce = 8

// capture collects the changes of a namespace during its scan. It cannot wait for the end of the scan, which may take longer than the
// log keeps changes.
type capture struct {
	feed Feed
	// until is the time that the watermark has to reach. It is 0 during the scan.
	until  atomic.Uint64
	cancel context.CancelFunc
	// done is closed when the other fields are complete.
	done    chan struct{}
	changes *sorter
	reached Mark
	err     error
}

// capture returns when the scan may begin. failed is called if the scan is in vain.
func (r *Repository) capture(ctx context.Context, f Feed, of Kind, failed func(error)) (*capture, error) {
	_, from, err := begin(ctx, f)
	if err != nil {
		return nil, noMoment(err)
	}
	c := &capture{feed: f, done: make(chan struct{}), changes: r.newSorter(of)}
	ctx, c.cancel = context.WithCancel(ctx)
	go func() {
		defer close(c.done)
		if c.err = noMoment(c.collect(ctx, from)); c.err != nil {
			failed(c.err)
		}
	}()
	return c, nil
}

// collect follows the feed to the moment.
func (c *capture) collect(ctx context.Context, from Mark) error {
	return follow(ctx, c.feed, from, c.changes.add, func(m Mark) (more bool, _ error) {
		until := c.until.Load()
		c.reached = m
		return until == 0 || uint64(m.Time) < until, nil
	})
}

func noMoment(err error) error {
	if errors.Is(err, client.ErrTokenTooOld) {
		return fmt.Errorf("the feed lacks changes, so the backup would not be a consistent snapshot: %w\n"+
			"If that happens again, check the setting max_feed_bytes and the free disk space of the nodes", err)
	}
	return err
}

func (c *capture) close() {
	c.cancel()
	<-c.done
	c.changes.close()
}

// end waits until the feed has delivered every write that the scan, which has ended, may have seen.
func (c *capture) end(ctx context.Context) (*Moment, error) {
	now, err := c.feed.Now(ctx)
	if err != nil {
		return nil, err
	}
	c.until.Store(uint64(now))
	if <-c.done; c.err != nil {
		return nil, c.err
	}
	return &Moment{c.reached, c.feed.ID()}, c.feed.Check(ctx)
}

// amend returns the parts of a scan with a further layer where changes differ from what the scan found. A part with more changes than
// a new part has records is divided.
func (c *creation) amend(parts []Part, changes *sorter) (out []Part, _ error) {
	if mutant.On("backup-is-a-scan") {
		return parts, nil
	}
	next := changes.sorted()
	head, err := next()
	for i, p := range parts {
		var end []byte
		if i+1 < len(parts) {
			end = parts[i+1].From
		}
		within := func() bool { return err == nil && head != nil && (end == nil || bytes.Compare(head.key, end) < 0) }
		if err == nil && changes.clearings.Any() {
			p, err = c.clearPart(p, end, changes)
		}
		if !within() {
			out = append(out, p)
		}
		for from := p.From; within(); {
			var some []change
			for size := 0; within() && len(some) < partRecords && size < c.partBytes; head, err = next() {
				some, size = append(some, *head), size+len(head.key)+len(head.value)
			}
			to := end
			if within() {
				to = bytes.Clone(head.key)
			}
			amended, err := c.amendPart(p.Layers, from, to, some)
			if err != nil {
				return nil, err
			}
			out, from = append(out, amended), to
		}
	}
	return out, err
}

// clearPart returns a part without the records that range tombstones have deleted.
func (c *creation) clearPart(p Part, end []byte, changes *sorter) (Part, error) {
	known, err := c.entries(c.ctx, p.Layers, p.From, end, false)
	if err != nil {
		return p, err
	}
	var deletions []change
	for _, e := range known {
		if changes.clears(e.key, e.version) {
			deletions = append(deletions, change{entry: entry{key: e.key, deleted: true, version: e.version}})
		}
	}
	if len(deletions) == 0 {
		return p, nil
	}
	return c.amendPart(p.Layers, p.From, end, deletions)
}

// amendPart returns the part that some layers and changes make between two keys.
func (c *creation) amendPart(layers []Layer, from, to []byte, changes []change) (Part, error) {
	whole := len(layers) >= maxLayers
	known, err := c.entries(c.ctx, layers, from, to, whole)
	if err != nil {
		return Part{}, err
	}
	var all, layer []entry
	for _, ch := range changes {
		for len(known) > 0 && bytes.Compare(known[0].key, ch.key) < 0 {
			all, known = append(all, known[0]), known[1:]
		}
		if len(known) > 0 && bytes.Equal(known[0].key, ch.key) {
			if !ch.replaces(&known[0]) || !ch.deleted && ch.version == known[0].version && ch.expiresAt == known[0].expiresAt {
				continue
			}
			known = known[1:]
		} else if ch.deleted {
			continue
		}
		if layer = append(layer, ch.entry); !ch.deleted {
			all = append(all, ch.entry)
		}
	}
	all = append(all, known...)
	p := Part{From: from, Records: int64(len(all)), Sum: sumOf(all), Layers: slices.Clip(layers)}
	for i := range all {
		p.Bytes += int64(len(all[i].key) + all[i].length)
	}
	if whole || len(all) == 0 { // an empty part may get a later end, behind which its layers could have keys
		p.Layers, layer = nil, all
	}
	err = c.add(&p, layer)
	return p, err
}
