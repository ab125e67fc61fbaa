package backup

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
)

// Names of files. Objects have names of their own below objectsDir.
const (
	labelFile  = "kvasir-backups.json"
	objectsDir = "objects/"
	backupsDir = "backups/"
	runningDir = "running/"
)

// Formats of a target. It has formatDivided from the first divided manifest on.
const (
	formatUndivided = 1 + iota
	formatDivided
)

// Repository is a target with backups of one cluster.
type Repository struct {
	target Target
	// ahead is by how much the clock of the target is ahead of this machine's. See compareClocks.
	ahead time.Duration
	key   *Key
	label label
	// Full has Create send everything again. This replaces files that were damaged without a change of their size.
	Full bool
	// Partial says that Create gets only the namespaces that somebody chose.
	Partial bool
	// TempDir is where changes and records are sorted that do not fit into memory. Empty: the system's directory for temporary files.
	TempDir string
	// sortBytes is how many changes a sorter keeps in memory, partBytes the size of a new part and of a segment.
	sortBytes, partBytes int
	stretchBytes         int64
	pack                 *zstd.Encoder
	unpack               *zstd.Decoder
	// A manifest of more than maxManifest bytes is divided into lists of listParts parts.
	maxManifest, listParts int
}

// label is a file that says what a target contains. It is not encrypted.
type label struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"`
	// Check is the name that the key gives to an empty object, or "" without a key.
	Check string `json:"key_check,omitempty"`
}

// ErrNoBackups is the error for a target without any backup, ErrDamaged that for a file that was changed or cut short.
var (
	ErrNoBackups = errors.New("there are no backups")
	ErrDamaged   = errors.New("is damaged")
)

// Open opens a target with backups.
func Open(ctx context.Context, t Target, key *Key) (*Repository, error) {
	r := &Repository{target: t, key: key}
	b, err := t.Get(ctx, labelFile)
	if errors.Is(err, ErrNoFile) {
		return nil, fmt.Errorf("%w in %s", ErrNoBackups, t)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read %s: %w", t, err)
	}
	if err := json.Unmarshal(b, &r.label); err != nil {
		return nil, fmt.Errorf("%s in %s %w: %w", labelFile, t, ErrDamaged, err)
	}
	switch check := r.label.Check; {
	case r.label.Format > formatDivided:
		return nil, fmt.Errorf("the backups in %s have format %d, which is newer than this program: use the kvctl that made them", t, r.label.Format)
	case check == "" && key != nil:
		return nil, fmt.Errorf("the backups in %s are not encrypted: leave the key out, or use another target", t)
	case check != "" && key == nil:
		return nil, fmt.Errorf("the backups in %s are encrypted: pass their key (--key-file, or backup_key_file of a node)", t)
	case check != "" && check != key.nameOf(nil):
		return nil, fmt.Errorf("the backups in %s are encrypted with another key", t)
	}
	return r, r.init()
}

// OpenOf opens the target that has the backups of a cluster.
func OpenOf(ctx context.Context, t Target, key *Key, cluster string) (*Repository, error) {
	r, err := Open(ctx, t, key)
	if err == nil && r.label.Cluster != cluster {
		return nil, fmt.Errorf("%s has the backups of another cluster, %s: use another directory or prefix for this one, %s", t, r.label.Cluster, cluster)
	}
	return r, err
}

// OpenFor opens a target for new backups of a cluster. An empty target becomes one with backups.
func OpenFor(ctx context.Context, t Target, key *Key, cluster string) (*Repository, error) {
	r, err := OpenOf(ctx, t, key, cluster)
	if !errors.Is(err, ErrNoBackups) {
		return r, err
	}
	r = &Repository{target: t, key: key, label: label{Format: formatUndivided, Cluster: cluster}}
	if key != nil {
		r.label.Check = key.nameOf(nil)
	}
	if err := r.putLabel(ctx, r.label); err != nil {
		return nil, err
	}
	return r, r.init()
}

func (r *Repository) putLabel(ctx context.Context, l label) error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err == nil {
		err = r.target.Put(ctx, labelFile, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w", r.target, err)
	}
	return nil
}

// raiseFormat keeps older programs away from the target.
func (r *Repository) raiseFormat(ctx context.Context, format int) error {
	l := r.label
	if l.Format >= format {
		return nil
	}
	l.Format = format
	if err := r.putLabel(ctx, l); err != nil {
		return err
	}
	r.label = l
	return nil
}

// String returns the name of the target.
func (r *Repository) String() string { return r.target.String() }

// Cluster returns the identifier of the cluster that the backups are of.
func (r *Repository) Cluster() string { return r.label.Cluster }

func (r *Repository) init() (err error) {
	r.maxManifest, r.listParts, r.stretchBytes = maxObject, listParts, stretchBytes
	r.LimitBuffers(maxBufferBytes)
	// A smaller window would save more memory. But equal content would then get another size than earlier manifests have recorded for it.
	if r.pack, err = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true)); err == nil {
		r.unpack, err = zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxObject))
	}
	return err
}

const maxBufferBytes = 16 << 20

// LimitBuffers makes backups and archives fit a process with little memory. A backup takes about five times as many bytes, and the archive
// of a namespace twice. The default, and the maximum, is 16 MiB.
func (r *Repository) LimitBuffers(bytes int) {
	r.sortBytes = min(bytes, maxBufferBytes)
	r.partBytes = r.sortBytes / 2
}

// maxObject is how large the content of an object may be. A larger one is damaged.
const maxObject = 1 << 30

// Object is a file whose name is a hash of its content.
type Object struct {
	Name string `json:"name"`
	// Size is that of the file, compressed and encrypted.
	Size int64 `json:"size"`
}

func (o Object) path() string { return objectsDir + o.Name[:2] + "/" + o.Name }

func (r *Repository) seal(content []byte) ([]byte, error) {
	if len(content) > maxObject {
		return nil, fmt.Errorf("a file would have %d bytes, and could not be read again: the limit is %d", len(content), maxObject)
	}
	packed := r.pack.EncodeAll(content, nil)
	if r.key == nil {
		return packed, nil
	}
	var out bytes.Buffer
	w, err := age.Encrypt(&out, r.key.identity.Recipient())
	if err == nil {
		_, err = w.Write(packed)
	}
	if err == nil {
		err = w.Close()
	}
	return out.Bytes(), err
}

func (r *Repository) open(file []byte) ([]byte, error) {
	if r.key != nil {
		decrypted, err := age.Decrypt(bytes.NewReader(file), r.key.identity)
		if err != nil {
			return nil, err
		}
		if file, err = io.ReadAll(decrypted); err != nil {
			return nil, err
		}
	}
	return r.unpack.DecodeAll(file, nil)
}

// get reads an object, and checks that it is the one that was written.
func (r *Repository) get(ctx context.Context, o Object) ([]byte, error) {
	if len(o.Name) != 64 {
		return nil, fmt.Errorf("%q is no name of an object", o.Name)
	}
	file, err := r.target.Get(ctx, o.path())
	if err != nil {
		return nil, fmt.Errorf("cannot read %s from %s: %w", o.path(), r.target, err)
	}
	content, err := r.open(file)
	if err == nil && r.key.nameOf(content) != o.Name {
		err = errors.New("its content does not fit its name")
	}
	if err != nil {
		return nil, fmt.Errorf("%s in %s %w: %w", o.path(), r.target, ErrDamaged, err)
	}
	return content, nil
}

// manifestPath returns the file of a backup.
func manifestPath(id string) string { return backupsDir + id }

// ownFile matches the names that Create gives to files, objectsPart those of the directories below objectsDir. Targets have
// others, too: consoles of S3 make an empty file "backups/" for a directory, and file servers keep files of their own everywhere.
var (
	ownFile     = regexp.MustCompile(`^(backups|running)/\d{8}-\d{6}-[2-7a-z]{6}$|^objects/[0-9a-f]{2}/[0-9a-f]{64}$`)
	objectsPart = regexp.MustCompile(`^[0-9a-f]{2}$`)
)

// files returns the files below a directory that Create made, in the order of their names. They have the times of this
// machine's clock, once compareClocks was called.
func (r *Repository) files(ctx context.Context, prefix string) ([]File, error) {
	files, err := r.target.List(ctx, prefix)
	if err != nil {
		return nil, err
	}
	files = slices.DeleteFunc(files, func(f File) bool { return !ownFile.MatchString(f.Name) })
	for i := range files {
		files[i].Modified = files[i].Modified.Add(-r.ahead)
	}
	slices.SortFunc(files, func(a, b File) int { return strings.Compare(a.Name, b.Name) }) // some stores have no order
	return files, nil
}

// storedObjects returns the files of all objects, by path.
func (r *Repository) storedObjects(ctx context.Context) (map[string]File, error) {
	files, err := r.files(ctx, objectsDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the objects in %s: %w", r.target, err)
	}
	byPath := make(map[string]File, len(files))
	for _, f := range files {
		byPath[f.Name] = f
	}
	return byPath, nil
}

// clockFile, with a random text after it, is a file that is written only to compare clocks.
const clockFile = "clock-"

// compareClocks writes a file, and compares the time that the target gives to it with this machine's clock. Without that, the
// files of a backup under way would look old if the clock of a file server is behind, and would be deleted.
func (r *Repository) compareClocks(ctx context.Context, name string, content []byte) error {
	if err := r.target.Put(ctx, name, content); err != nil {
		return fmt.Errorf("cannot write to %s: %w", r.target, err)
	}
	now := time.Now()
	files, err := r.target.List(ctx, name)
	if err == nil && len(files) != 1 {
		err = errors.New("a file that was just written is not there")
	}
	if err != nil {
		return fmt.Errorf("cannot list the files in %s: %w", r.target, err)
	}
	r.ahead = files[0].Modified.Sub(now)
	return nil
}

// Backups returns all backups that can be read, the oldest first. The error is that of the others.
func (r *Repository) Backups(ctx context.Context) ([]*Manifest, error) {
	files, err := r.files(ctx, backupsDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the backups in %s: %w", r.target, err)
	}
	var out []*Manifest
	var errs []error
	for _, f := range files {
		m, err := r.Backup(ctx, strings.TrimPrefix(f.Name, backupsDir))
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out = append(out, m)
	}
	recoverRules(out)
	return out, errors.Join(errs...)
}

// Backup returns one backup, or the newest one if id is "".
func (r *Repository) Backup(ctx context.Context, id string) (*Manifest, error) {
	advice := ""
	if id == "" {
		files, err := r.files(ctx, backupsDir)
		if err != nil {
			return nil, fmt.Errorf("cannot list the backups in %s: %w", r.target, err)
		}
		if len(files) == 0 {
			return nil, fmt.Errorf("%w in %s", ErrNoBackups, r.target)
		}
		id = strings.TrimPrefix(files[len(files)-1].Name, backupsDir)
		advice = " (this is the newest one: kvctl backup ls shows the others)"
	}
	if !ownFile.MatchString(manifestPath(id)) {
		return nil, fmt.Errorf("%q is not the name of a backup: kvctl backup ls shows all", id) // it could name any other file
	}
	file, err := r.target.Get(ctx, manifestPath(id))
	if errors.Is(err, ErrNoFile) {
		return nil, fmt.Errorf("there is no backup %s in %s: kvctl backup ls shows all", id, r.target)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read backup %s: %w", id, err)
	}
	content, err := r.open(file)
	m := &Manifest{ID: id}
	if err == nil {
		err = m.decode(r.key, content)
	}
	if err != nil {
		return nil, fmt.Errorf("backup %s in %s %w: %w%s", id, r.target, ErrDamaged, err, advice)
	}
	m.Sent += int64(len(file))
	return m, nil
}

// NewestReadable returns the newest backup that fits and whose manifest is not damaged, or nil if there is none. New backups
// continue from it: a damaged manifest must not prevent them.
func (r *Repository) NewestReadable(ctx context.Context, fits func(*Manifest) bool) (*Manifest, error) {
	files, err := r.files(ctx, backupsDir)
	if err != nil {
		return nil, fmt.Errorf("cannot list the backups in %s: %w", r.target, err)
	}
	for _, f := range slices.Backward(files) {
		m, err := r.Backup(ctx, strings.TrimPrefix(f.Name, backupsDir))
		if errors.Is(err, ErrDamaged) || err == nil && !fits(m) {
			continue
		}
		return m, err
	}
	return nil, nil
}

const (
	// graceOfObjects is how long an object remains that no backup needs. A backup that ended early finds it, and continues
	// from there.
	graceOfObjects = 24 * time.Hour
	// heartbeat is how often a backup under way says so. It is taken for dead after deadAfter.
	heartbeat = time.Minute
	deadAfter = 15 * time.Minute
)

// Delete deletes backups, and the objects and changes that no other one needs. If a backup is being made, the objects remain until the
// next Delete; freed is then 0.
func (r *Repository) Delete(ctx context.Context, ids []string, now time.Time) (freed int64, _ error) {
	for _, id := range ids {
		if id == "" {
			return 0, errors.New("nothing was deleted: the name of a backup is empty")
		}
		if _, err := r.Backup(ctx, id); err != nil && !errors.Is(err, ErrDamaged) {
			return 0, err
		}
	}
	for i, id := range ids {
		if err := r.target.Delete(ctx, manifestPath(id)); err != nil {
			return 0, fmt.Errorf("cannot delete backup %s, after %d of %d backups were deleted: %w", id, i, len(ids), err)
		}
	}
	freed, err := r.freeSpace(ctx, now)
	if err != nil && len(ids) > 0 {
		err = fmt.Errorf("the backups were deleted, but their disk space was not freed: %w", err)
	}
	return freed, err
}

// freeSpace deletes the objects and archived changes that no backup needs, and returns their size.
func (r *Repository) freeSpace(ctx context.Context, now time.Time) (freed int64, _ error) {
	if err := r.forgetNotes(ctx); err != nil {
		return 0, err
	}
	// A backup notes that it is running before it looks which objects it can refer to. So either it is found here, or it
	// does not refer to the deleted backups.
	probe := clockFile + rand.Text()
	if err := r.compareClocks(ctx, probe, []byte("shows the time of this target\n")); err != nil {
		return 0, err
	}
	if err := r.target.Delete(ctx, probe); err != nil {
		return 0, err
	}
	running, err := r.files(ctx, runningDir)
	if err != nil {
		return 0, err
	}
	for _, f := range running {
		if now.Sub(f.Modified) < deadAfter {
			return 0, nil
		}
		if err := r.target.Delete(ctx, f.Name); err != nil {
			return 0, err
		}
	}
	rest, err := r.Backups(ctx)
	if err != nil {
		return 0, fmt.Errorf("no object was deleted, since it is not known which ones are needed: %w", err)
	}
	needed := map[string]bool{}
	for _, m := range rest {
		for o, err := range r.objects(ctx, m) {
			if err != nil {
				return 0, fmt.Errorf("no object was deleted, since it is not known which ones are needed: %w", err)
			}
			needed[o.path()] = true
		}
	}
	objects, err := r.files(ctx, objectsDir)
	if err != nil {
		return 0, err
	}
	for _, f := range objects {
		if needed[f.Name] || now.Sub(f.Modified) < graceOfObjects {
			continue
		}
		if err := r.target.Delete(ctx, f.Name); err != nil {
			return freed, err
		}
		freed += f.Size
	}
	changes, err := r.deleteChanges(ctx, rest, now)
	return freed + changes, err
}
