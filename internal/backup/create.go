package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
)

const (
	// A new part has up to partRecords records and Repository.partBytes. One of an earlier backup may grow to twice that before it is split.
	partRecords = 8192
	// maxLayers is how many layers a part may have before it is written as a whole again.
	maxLayers = 16
	// uploads is how many parts are written at a time.
	uploads = 2
)

// Progress counts what a backup has done so far.
type Progress struct {
	// Records and Bytes have been read, Sent bytes have been written to the target.
	Records, Bytes, Sent atomic.Int64
}

// creation is a backup under way.
type creation struct {
	*Repository
	progress *Progress
	jobs     *errgroup.Group
	ctx      context.Context
	// present has the files that earlier backups wrote, by name. It is nil if they are not used, because they
	// may be damaged.
	present map[string]File
}

// Create makes a backup of namespaces, of which the names and settings are given, and of the state of the cluster, which may be nil.
// What has not changed since the last one is not written again. If Create fails, the next one continues
// from there. If only some namespaces fail, it returns both the backup of the others and an error.
func (r *Repository) Create(ctx context.Context, namespaces []Namespace, state *State, read Source, p *Progress) (*Manifest, error) {
	began := time.Now().UTC()
	if state != nil && r.key == nil {
		open := *state
		open.Logins = nil // who reads the target could try out passwords
		state = &open
	}
	m := &Manifest{ID: newID(began), Began: began, Partial: r.Partial, Cluster: state}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	end, err := r.markRunning(ctx, m.ID, cancel)
	if err != nil {
		return nil, err
	}
	defer end()
	bases, present, err := r.before(ctx, namespaces)
	if err != nil {
		return nil, err
	}
	if mutant.On("manifest-first") {
		_ = r.putManifest(ctx, m)
	}
	namespaces = slices.Clone(namespaces)
	errs := (&creation{Repository: r, progress: p, ctx: ctx, present: present}).readAll(namespaces, bases, read, cancel)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	failures := m.fill(namespaces, errs)
	if failures != nil && len(m.Namespaces) == 0 {
		return nil, failures
	}
	m.Ended = time.Now().UTC()
	err = (&creation{Repository: r, progress: p, ctx: ctx}).divide(m) // without present: an earlier list may be damaged
	if m.Sent = p.Sent.Load(); err == nil {
		err = r.putManifest(ctx, m)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot write the manifest to %s: %w", r.target, cause(ctx, err))
	}
	return m, failures
}

// scan reads a namespace and writes its parts. If it has a feed, the result is for makeMoment.
func (c creation) scan(ns, before *Namespace, read Source) (changes *capture, err error) {
	ctx, cancel := context.WithCancelCause(c.ctx)
	defer cancel(nil)
	if ns.Feed != nil {
		if changes, err = c.capture(c.ctx, ns.Feed, ns.Kind, cancel); err != nil {
			return nil, err
		}
	}
	c.jobs, c.ctx = errgroup.WithContext(ctx)
	c.jobs.SetLimit(uploads)
	parts, err := c.namespace(ns.Name, before, read)
	if failed := c.jobs.Wait(); failed != nil {
		err = failed // the reason why c.ctx has ended
	}
	if err != nil {
		if err = cause(ctx, err); changes != nil {
			changes.close()
		}
		return nil, err
	}
	for _, part := range parts {
		ns.Parts = append(ns.Parts, *part)
	}
	return changes, nil
}

// makeMoment adds the changes that were made during its scan to a namespace.
func (c *creation) makeMoment(ns *Namespace, changes *capture) (err error) {
	defer changes.close()
	if ns.Moment, err = changes.end(c.ctx); err == nil {
		ns.Parts, err = c.amend(ns.Parts, changes.changes)
	}
	return err
}

// newID returns the identifier of a backup: the second in which it began, three characters for the fraction of the second, and
// three random ones. Without the fraction, the newest of two backups from the same second could be taken for the older one.
func newID(began time.Time) string {
	const digits = "234567abcdefghijklmnopqrstuvwxyz" // those of rand.Text, in the order in which names are sorted
	f := began.Nanosecond() / (int(time.Second)/(32*32*32) + 1)
	return began.Format("20060102-150405-") + string([]byte{digits[f>>10], digits[f>>5&31], digits[f&31]}) + strings.ToLower(rand.Text()[:3])
}

// before returns the namespaces as the newest backups have them, back to the last complete one, and the files of all objects.
func (r *Repository) before(ctx context.Context, namespaces []Namespace) (bases map[string]Namespace, present map[string]File, _ error) {
	bases = map[string]Namespace{}
	_, err := r.NewestReadable(ctx, func(m *Manifest) bool {
		for _, ns := range namespaces {
			_, found := bases[ns.Name]
			// A label has the version of its collection, and would count as unchanged.
			if old := m.Namespace(ns.Name); !found && old != nil && (old.Raw || !ns.Kind.HasCollections()) {
				bases[ns.Name] = *old
			}
		}
		return !m.Partial || len(bases) == len(namespaces)
	})
	if err == nil && !r.Full {
		present, err = r.storedObjects(ctx)
	}
	return bases, present, err
}

// usable reports whether all files of some layers are there, and not cut short.
func (c *creation) usable(layers []Layer) bool {
	whole := func(o Object) bool {
		f, ok := c.present[o.path()]
		return ok && !f.Archived && f.Size == o.Size
	}
	return !slices.ContainsFunc(layers, func(l Layer) bool { return !whole(l.Keys) || l.Values != nil && !whole(*l.Values) })
}

// putManifest writes the manifest, with which a backup begins to exist.
func (r *Repository) putManifest(ctx context.Context, m *Manifest) error {
	file, err := m.encode(r.key)
	if err == nil {
		file, err = r.seal(file)
	}
	if err == nil {
		err = r.stillRunning(ctx, m.ID)
	}
	if err == nil {
		err = r.target.Put(ctx, manifestPath(m.ID), file)
	}
	m.Sent += int64(len(file))
	return err
}

// cause returns why a context was canceled, if that is what an error says.
func cause(ctx context.Context, err error) error {
	if errors.Is(err, context.Canceled) && context.Cause(ctx) != nil {
		return context.Cause(ctx)
	}
	return err
}

// markRunning notes in the target that a backup is under way, until end is called.
func (r *Repository) markRunning(ctx context.Context, id string, cancel context.CancelCauseFunc) (end func(), _ error) {
	note := []byte("a backup is being made\n")
	if err := r.compareClocks(ctx, runningDir+id, note); err != nil {
		return nil, err
	}
	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		tick := time.NewTicker(heartbeat)
		defer tick.Stop()
		last := time.Now()
		for {
			select {
			case <-stop:
				return
			case <-tick.C:
			}
			if err := r.stillRunning(ctx, id); errors.Is(err, errTakenForDead) {
				cancel(err)
				return
			}
			if err := r.target.Put(ctx, runningDir+id, note); err == nil {
				last = time.Now()
			} else if time.Since(last) > deadAfter/2 {
				cancel(fmt.Errorf("cannot write to %s: %w", r.target, err)) // others will take this backup for dead, and may delete what it refers to
				return
			}
		}
	}()
	return func() {
		close(stop)
		<-stopped
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_ = r.target.Delete(ctx, runningDir+id) // otherwise it is found dead later
	}, nil
}

// errTakenForDead is the error of a backup whose note is gone.
var errTakenForDead = errors.New("another process took this backup for abandoned, and may have deleted some of its files: run it again, and check the clocks of the machines if that is not enough")

// stillRunning returns errTakenForDead if another program has deleted the note that this backup is under way. What that program
// deleted next may be missing from this backup, which must not get a manifest then.
func (r *Repository) stillRunning(ctx context.Context, id string) error {
	notes, err := r.target.List(ctx, runningDir+id)
	if err == nil && len(notes) == 0 {
		err = errTakenForDead
	}
	return err
}

// namespace reads a namespace, and has its parts written. They are complete once all jobs have ended.
func (c *creation) namespace(name string, before *Namespace, read Source) (parts []*Part, _ error) {
	next, stop := iter.Pull2(c.parts(c.ctx, before))
	defer stop()
	// old is the part of the last backup that the next record belongs to. If its list is damaged, there is none, and the records are
	// written as if they were new.
	var old bounded
	advance := func() (err error) {
		if old, err, _ = next(); isDamage(err) {
			return nil
		}
		return err
	}
	if err := advance(); err != nil {
		return nil, err
	}
	var records []Record
	size, from := int64(0), []byte(nil)
	// end ends the part under way at a key. An empty part is left out only behind another empty one. A part with records needs
	// its end: after it was divided, its layers still have the keys behind that, and these may be deleted by now.
	emptyBefore := false
	end := func(to []byte) {
		p := &Part{From: from}
		empty := len(records) == 0
		if !empty || !emptyBefore {
			var known *Part
			if old.Part != nil && bytes.Equal(old.From, from) {
				known = old.Part
			}
			some := records
			parts = append(parts, p)
			c.jobs.Go(func() error { return c.part(p, known, some, to) })
		}
		emptyBefore = empty
		records, size, from = nil, 0, to
	}
	// endOld ends the parts of the last backup that end at a key or before it, or all but the last if key is nil.
	endOld := func(key []byte) error {
		for old.to != nil && (key == nil || bytes.Compare(key, old.to) >= 0) {
			end(old.to)
			if err := advance(); err != nil {
				return err
			}
		}
		return nil
	}
	for rec, err := range read(c.ctx, name) {
		if err == nil {
			err = endOld(rec.Key)
		}
		if err != nil {
			return nil, err
		}
		limit := int64(1)
		if old.Part != nil && bytes.Equal(old.From, from) {
			limit = 2
		}
		if int64(len(records)) >= limit*partRecords || size >= limit*int64(c.partBytes) {
			end(bytes.Clone(rec.Key))
		}
		records, size = append(records, rec), size+rec.size()
		c.progress.Records.Add(1)
		c.progress.Bytes.Add(rec.size())
	}
	if err := endOld(nil); err != nil {
		return nil, err
	}
	end(nil)
	return parts, nil
}

// part writes what has changed in a part since the last backup, or all of it.
func (c *creation) part(p, old *Part, records []Record, to []byte) error {
	entries := make([]entry, len(records))
	for i := range records {
		r := &records[i]
		entries[i] = entry{key: r.Key, version: r.Version, expiresAt: r.ExpiresAt, length: len(r.Value), value: r.Value}
		p.Bytes += r.size()
	}
	p.Records, p.Sum = int64(len(records)), sumOf(entries)
	if old == nil {
		return c.add(p, entries)
	}
	if !c.usable(old.Layers) {
		return c.rewritePart(p, entries)
	}
	if old.Sum == p.Sum {
		p.Layers = old.Layers
		return nil
	}
	known, err := c.entries(c.ctx, old.Layers, p.From, to, false)
	if isDamage(err) {
		return c.rewritePart(p, entries)
	}
	if err != nil {
		return err
	}
	changed := changes(known, entries)
	size := int64(0)
	for _, l := range old.Layers[min(1, len(old.Layers)):] {
		size += l.Bytes
	}
	for i := range changed {
		size += int64(len(changed[i].key) + changed[i].length)
	}
	if 2*size > p.Bytes || len(old.Layers) >= maxLayers {
		return c.add(p, entries)
	}
	p.Layers = old.Layers[:len(old.Layers):len(old.Layers)]
	return c.add(p, changed)
}

// rewritePart writes a part as a whole, and replaces files that are damaged.
func (c *creation) rewritePart(p *Part, entries []entry) error {
	again := *c
	again.present = nil
	return again.add(p, entries)
}

// changes returns the records that are new or have changed, and the keys that are gone.
func changes(known, now []entry) (out []entry) {
	for i := range now {
		for len(known) > 0 && bytes.Compare(known[0].key, now[i].key) < 0 {
			out, known = append(out, entry{key: known[0].key, deleted: true}), known[1:]
		}
		if len(known) > 0 && bytes.Equal(known[0].key, now[i].key) {
			same := known[0].version == now[i].version && known[0].expiresAt == now[i].expiresAt && known[0].length == now[i].length
			if known = known[1:]; same {
				continue
			}
		}
		out = append(out, now[i])
	}
	if mutant.On("deletions-left-out") {
		return slices.DeleteFunc(out, func(e entry) bool { return e.deleted })
	}
	for _, e := range known {
		out = append(out, entry{key: e.key, deleted: true})
	}
	return out
}

// add writes a layer, and adds it to a part.
func (c *creation) add(p *Part, entries []entry) error {
	if len(entries) == 0 {
		return nil
	}
	var keys []byte
	pieces := make([][]byte, len(entries))
	l := Layer{}
	for i := range entries {
		keys = appendEntry(keys, &entries[i])
		pieces[i] = entries[i].value
		l.Bytes += int64(len(entries[i].key) + entries[i].length)
	}
	var err error
	if l.Keys, err = c.put(keys); err != nil {
		return err
	}
	if values := bytes.Join(pieces, nil); len(values) > 0 {
		o, err := c.put(values)
		if err != nil {
			return err
		}
		l.Values = &o
	}
	p.Layers = append(p.Layers, l)
	return nil
}

// errTarget is the error for an object that the target does not accept.
var errTarget = errors.New("cannot write to")

// put writes an object, unless a backup that ended early has done so.
func (c *creation) put(content []byte) (Object, error) {
	o := Object{Name: c.key.nameOf(content)}
	file, err := c.seal(content)
	if err != nil {
		return o, err
	}
	o.Size = int64(len(file))
	if c.present != nil {
		there, err := c.files(c.ctx, o.path())
		if err == nil && len(there) == 1 && there[0].Size == o.Size && !there[0].Archived && time.Since(there[0].Modified) < graceOfObjects/2 {
			return o, nil
		}
	}
	if err := c.target.Put(c.ctx, o.path(), file); err != nil {
		return o, fmt.Errorf("%w %s: %w", errTarget, c.target, err)
	}
	c.progress.Sent.Add(o.Size)
	return o, nil
}
