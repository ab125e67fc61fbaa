package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// Notes about backups that were read. They are not in backupsDir, which has nothing but backups.
const (
	// readDir has a file ID.NODE for each node that has read a backup back, and ID if kvctl has.
	readDir = "read/"
	// damagedDir has a file for each backup in which somebody has found damage.
	damagedDir = "damaged/"
)

// noteFile matches the names of notes, of which the identifier of the backup is a part.
var noteFile = regexp.MustCompile(`^(?:read|damaged)/(\d{8}-\d{6}-[2-7a-z]{6})(?:\..+)?$`)

// sampleObjects is how many objects of a backup are read back. It has two for each part with changes.
const sampleObjects = 16

// inspection tells whole backups from damaged ones. All of its backups have the same sample as far as they share objects, so
// that many backups take little longer than one.
type inspection struct {
	*Repository
	seed maphash.Seed
	// objects are those in the target, by path.
	objects map[string]File
	// damaged are the backups in which somebody has found damage before.
	damaged map[string]bool
	// results are what reading the objects of the sample has returned, by name.
	results map[string]error
}

func (r *Repository) inspect(ctx context.Context) (*inspection, error) {
	objects, err := r.storedObjects(ctx)
	if err != nil {
		return nil, err
	}
	i := &inspection{Repository: r, seed: maphash.MakeSeed(), objects: objects, damaged: map[string]bool{}, results: map[string]error{}}
	notes, err := r.target.List(ctx, damagedDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the damaged backups in %s: %w", r.target, err)
	}
	for _, f := range notes {
		i.damaged[strings.TrimPrefix(f.Name, damagedDir)] = true
	}
	return i, nil
}

// check returns an error unless all objects of a backup are there in full length, and those of the sample have the right content,
// and nobody has found damage before.
func (i *inspection) check(ctx context.Context, m *Manifest) error {
	var sample []drawn
	for o, err := range i.Repository.objects(ctx, m) {
		if err != nil {
			return fmt.Errorf("backup %s: %w", m.ID, err)
		}
		switch f, ok := i.objects[o.path()]; {
		case !ok:
			return fmt.Errorf("backup %s: cannot read %s from %s: %w", m.ID, o.path(), i.target, ErrNoFile)
		case f.Archived:
			return fmt.Errorf("backup %s: %s in %s: %w", m.ID, o.path(), i.target, errArchived)
		case f.Size != o.Size:
			return fmt.Errorf("backup %s: %s in %s %w: it has %d bytes instead of %d", m.ID, o.path(), i.target, ErrDamaged, f.Size, o.Size)
		}
		sample = draw(sample, drawn{o, maphash.String(i.seed, o.Name)})
	}
	for _, o := range sample {
		err, known := i.results[o.Name]
		if !known {
			if _, err = i.get(ctx, o.Object); err == nil || isDamage(err) {
				i.results[o.Name] = err
			}
		}
		if err != nil {
			return fmt.Errorf("backup %s: %w", m.ID, err)
		}
	}
	if i.damaged[m.ID] {
		return fmt.Errorf("backup %s in %s %w, as somebody has found before: kvctl backup verify reads it again", m.ID, i.target, ErrDamaged)
	}
	return nil
}

// drawn is an object with its place in a random order.
type drawn struct {
	Object
	rank uint64
}

// draw adds an object to a sample, unless it is there or the sample is full of objects that come before it.
func draw(sample []drawn, o drawn) []drawn {
	at, found := slices.BinarySearchFunc(sample, o, func(a, b drawn) int { return cmp.Or(cmp.Compare(a.rank, b.rank), strings.Compare(a.Name, b.Name)) })
	if found || at == sampleObjects {
		return sample
	}
	return slices.Insert(sample[:min(len(sample), sampleObjects-1)], at, o)
}

// isDamage reports whether an error means that a backup is not whole. After other errors, that is not known.
func isDamage(err error) bool { return errors.Is(err, ErrDamaged) || errors.Is(err, ErrNoFile) }

// sampleParts is how many parts are read back as a whole: objects that are all intact can still be put together wrongly.
const sampleParts = 4

// readParts reads parts that are chosen at random.
func (r *Repository) readParts(ctx context.Context, m *Manifest) error {
	var sample []bounded
	seen := 0
	for i := range m.Namespaces {
		for p, err := range r.parts(ctx, &m.Namespaces[i]) {
			if err != nil {
				return fmt.Errorf("backup %s: %w", m.ID, err)
			}
			if seen++; len(sample) < sampleParts {
				sample = append(sample, p)
			} else if at := rand.IntN(seen); at < sampleParts {
				sample[at] = p
			}
		}
	}
	for _, p := range sample {
		if _, err := r.load(ctx, p); err != nil {
			return fmt.Errorf("backup %s: %w", m.ID, err)
		}
	}
	return nil
}

// ReadBack reads a sample of the parts and of the objects, and checks that all other objects are there in full length. The target
// notes damage.
func (r *Repository) ReadBack(ctx context.Context, m *Manifest) error {
	i, err := r.inspect(ctx)
	if err == nil {
		err = i.check(ctx, m)
	}
	if err == nil {
		err = r.readParts(ctx, m)
	}
	if errors.Is(err, ErrDamaged) && !i.damaged[m.ID] { // but not ErrNoFile: a file server may show new files to other machines a little later
		return errors.Join(err, r.NoteDamage(ctx, m.ID, err))
	}
	return err
}

// NoteReader notes that a node has read a backup back; node is "" for kvctl.
func (r *Repository) NoteReader(ctx context.Context, id, node string) error {
	name := readDir + id
	if node != "" {
		name += "." + node
	}
	if err := r.target.Put(ctx, name, []byte("this backup was read back\n")); err != nil {
		return fmt.Errorf("cannot note in %s that backup %s was read back: %w", r.target, id, err)
	}
	return nil
}

// Readers returns the nodes that have read backups back, by the identifiers of these. "" stands for kvctl.
func (r *Repository) Readers(ctx context.Context) (map[string][]string, error) {
	notes, err := r.target.List(ctx, readDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list which backups in %s were read back: %w", r.target, err)
	}
	out := map[string][]string{}
	for _, f := range notes {
		id, node, _ := strings.Cut(strings.TrimPrefix(f.Name, readDir), ".")
		out[id] = append(out[id], node)
	}
	return out, nil
}

// NoteDamage notes that a backup is damaged, so that it does not take the place of an older one. If why is nil, the backup was
// found to be whole.
func (r *Repository) NoteDamage(ctx context.Context, id string, why error) error {
	if why == nil {
		noted, err := r.Damaged(ctx, id) // a program that may only read needs no right to delete what is not there
		if noted {
			err = r.target.Delete(ctx, damagedDir+id)
		}
		return err
	}
	if err := r.target.Put(ctx, damagedDir+id, []byte(why.Error()+"\n")); err != nil {
		return fmt.Errorf("cannot note in %s that backup %s is damaged: %w", r.target, id, err)
	}
	return nil
}

// Damaged reports whether somebody has found damage in a backup.
func (r *Repository) Damaged(ctx context.Context, id string) (bool, error) {
	_, err := r.target.Get(ctx, damagedDir+id)
	if errors.Is(err, ErrNoFile) {
		return false, nil
	}
	return err == nil, err
}

// forgetNotes deletes the notes about backups that no longer exist.
func (r *Repository) forgetNotes(ctx context.Context) error {
	var notes []File
	for _, dir := range []string{readDir, damagedDir} {
		some, err := r.target.List(ctx, dir)
		if err != nil {
			return err
		}
		notes = append(notes, some...)
	}
	backups, err := r.files(ctx, backupsDir) // after the notes: a backup is older than its notes
	if err != nil {
		return err
	}
	exists := map[string]bool{}
	for _, f := range backups {
		exists[strings.TrimPrefix(f.Name, backupsDir)] = true
	}
	for _, f := range notes {
		if note := noteFile.FindStringSubmatch(f.Name); note != nil && !exists[note[1]] {
			if err := r.target.Delete(ctx, f.Name); err != nil {
				return err
			}
		}
	}
	return nil
}
