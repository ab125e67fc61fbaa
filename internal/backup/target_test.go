package backup_test

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
)

// A mistyped bucket must not become a directory.
func TestMistypedTargets(t *testing.T) {
	for name, want := range map[string]string{
		"s3:/backups/kvasir": "want s3://BUCKET/PREFIX",
		"S3:backups":         "want s3://BUCKET/PREFIX",
		"gs://backups":       "gs:// is not supported",
		"s3://KEY:SECRET@b":  "s3://KEY:(hidden)@b contains a password",
		"":                   "is empty",
	} {
		if _, err := backup.OpenTarget(name, func(string) string { return "" }); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", name, err, want)
		}
	}
	if _, err := backup.OpenTarget("./s3:backups", func(string) string { return "" }); err != nil {
		t.Errorf("a directory: %v", err)
	}
}

// Under systemd, a node cannot create a missing directory. The error is the same as for one that its unit does not name.
func TestReadOnlyFileSystem(t *testing.T) {
	dir := t.TempDir()
	for path, want := range map[string]string{dir: "ReadWritePaths", filepath.Join(dir, "missing"): "does not exist on this machine"} {
		if err := backup.ExplainInDirectory(path, syscall.EROFS); !errors.Is(err, syscall.EROFS) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
	}
}

// openFor opens a target, and returns a namespace with some records.
func openFor(t *testing.T, target backup.Target) (*backup.Repository, store) {
	t.Helper()
	r, err := backup.OpenFor(context.Background(), target, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s, rng := store{}, rand.New(rand.NewPCG(15, 16))
	for i := range 100 {
		s.put(rng, string(rune('a'+i%26))+string(rune('a'+i/26)), i+1)
	}
	return r, s
}

// verify fails unless a backup, or the newest one, can be read.
func verify(t *testing.T, r *backup.Repository, id string, records int) {
	t.Helper()
	m, err := r.Backup(context.Background(), id)
	if err != nil {
		t.Fatal(err)
	}
	if n, err := r.Verify(context.Background(), m, &backup.Progress{}); err != nil || n != int64(records) {
		t.Errorf("backup %s has %d records, want %d: %v", m.ID, n, records, err)
	}
}

// Files that are not Kvasir's neither count as backups nor stop them, and remain.
func TestForeignFiles(t *testing.T) {
	folders := []string{"backups/", "running/", "objects/", "objects/ab/"} // as consoles and some stores make them
	others := []string{
		"backups/@eaDir/20990101-101010-222222", "backups/.snapshot/daily/20990101-101010-222222", "backups/20990101-101010-222222 (copy)", "backups/Thumbs.db",
		"backups/.DS_Store", "backups/zz", "running/Thumbs.db", "objects/Thumbs.db", "objects/ab/Thumbs.db", "objects/lost+found/file",
	}
	for _, tc := range []struct {
		name    string
		s3      bool
		foreign []string
	}{{"folders in S3", true, folders}, {"others in S3", true, others}, {"others in a directory", false, others}} {
		t.Run(tc.name, func(t *testing.T) {
			ctx, dir, s3 := context.Background(), t.TempDir(), newFakeS3(t)
			target := open(t, dir)
			if tc.s3 {
				target = s3.open(t)
			}
			for _, name := range tc.foreign {
				if tc.s3 {
					s3.put("kvasir/"+name, "")
					continue
				}
				file := filepath.Join(dir, name)
				if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(file, nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			r, s := openFor(t, target)
			if _, err := r.Backup(ctx, ""); !errors.Is(err, backup.ErrNoBackups) {
				t.Errorf("before the first backup: %v", err)
			}
			var made []string
			for range 4 {
				m, _ := create(t, r, s)
				made = append(made, m.ID)
				if err := r.Prune(ctx, 2, 0, time.Now().Add(48*time.Hour)); err != nil {
					t.Error(err)
				}
				if newest, err := r.Backup(ctx, ""); err != nil || newest.ID != m.ID {
					t.Fatalf("the newest backup is %v, want %s: %v", newest, m.ID, err)
				}
			}
			all, err := r.Backups(ctx)
			if err != nil || len(all) != 2 || all[0].ID != made[2] || all[1].ID != made[3] {
				t.Errorf("%d backups remain, want the last two of %v: %v", len(all), made, err)
			}
			verify(t, r, "", len(s))
			for _, name := range tc.foreign {
				there := slices.Contains(s3.keys(false), "kvasir/"+name)
				if !tc.s3 {
					_, err := os.Stat(filepath.Join(dir, name))
					there = err == nil
				}
				if !there {
					t.Errorf("%s was deleted", name)
				}
			}
			if _, err := r.Delete(ctx, []string{"Thumbs.db"}, time.Now()); err == nil {
				t.Error("a file that is no backup can be deleted as one")
			}
		})
	}
}

// during returns a source that calls f in the middle of a namespace.
func (s store) during(f func()) backup.Source {
	return func(ctx context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			n := 0
			for rec := range s.read(ctx, name) {
				if n++; n == len(s)/2 {
					f()
				}
				if !yield(rec, nil) {
					return
				}
			}
		}
	}
}

// Whatever the clock of a store shows, files of a backup under way remain, and others are deleted once they are old.
func TestClocksApart(t *testing.T) {
	ctx := context.Background()
	for _, ahead := range []time.Duration{-48 * time.Hour, -time.Hour, 0, time.Hour, 48 * time.Hour} {
		t.Run(ahead.String(), func(t *testing.T) {
			s3 := newFakeS3(t)
			s3.ahead = ahead
			r, s := openFor(t, s3.open(t))
			first, _ := create(t, r, s)
			objects := func() int {
				return len(slices.DeleteFunc(s3.keys(false), func(key string) bool { return !strings.HasPrefix(key, "kvasir/objects/") }))
			}
			before := objects()
			_, err := r.Create(ctx, []backup.Namespace{{Name: "shop"}}, nil, s.during(func() {
				other, _ := openFor(t, s3.open(t))
				if freed, err := other.Delete(ctx, []string{first.ID}, time.Now()); err != nil || freed != 0 {
					t.Errorf("%d bytes were freed during a backup: %v", freed, err)
				}
			}), &backup.Progress{})
			if err != nil {
				t.Fatal(err)
			}
			verify(t, r, "", len(s))
			last, err := r.Backup(ctx, "")
			if err != nil {
				t.Fatal(err)
			}
			// A program that was killed leaves its note.
			s3.put("kvasir/running/20260101-101010-222222", "")
			for _, tc := range []struct {
				later time.Duration
				want  int
			}{{0, before}, {time.Hour, before}, {25 * time.Hour, 0}} {
				ids := []string{last.ID}
				if tc.later > 0 {
					ids = nil
				}
				if _, err := r.Delete(ctx, ids, time.Now().Add(tc.later)); err != nil {
					t.Fatal(err)
				}
				if got := objects(); got != tc.want {
					t.Errorf("%s later, %d objects are left, want %d", tc.later, got, tc.want)
				}
			}
		})
	}
}

// If another program takes a backup for dead, that backup fails.
func TestTakenForDead(t *testing.T) {
	ctx, s3 := context.Background(), newFakeS3(t)
	target := s3.open(t)
	r, s := openFor(t, target)
	_, err := r.Create(ctx, []backup.Namespace{{Name: "shop"}}, nil, s.during(func() {
		notes, err := target.List(ctx, "running/")
		if err != nil || len(notes) != 1 {
			t.Fatalf("%d notes: %v", len(notes), err)
		}
		if err := target.Delete(ctx, notes[0].Name); err != nil {
			t.Error(err)
		}
	}), &backup.Progress{})
	if err == nil || !strings.Contains(err.Error(), "took this backup for abandoned") {
		t.Errorf("error = %v", err)
	}
	if _, err := r.Backup(ctx, ""); !errors.Is(err, backup.ErrNoBackups) {
		t.Errorf("after the failure: %v", err)
	}
}

// Those who may write to a directory can use the backups that others make in it, whatever the umask. Nobody else can.
func TestSharedDirectory(t *testing.T) {
	for _, tc := range []struct {
		target, dirs, files fs.FileMode
	}{
		{0o700, 0o700, 0o600},
		{0o755, 0o700, 0o600},
		{0o770, 0o770, 0o660},
		{0o775, 0o770, 0o660},
		{0o775 | fs.ModeSetgid, 0o770, 0o660},
		{0o777, 0o777, 0o666},
		{0o777 | fs.ModeSticky, 0o770, 0o660},
	} {
		dir := filepath.Join(t.TempDir(), "target")
		if err := errors.Join(os.Mkdir(dir, 0o700), os.Chmod(dir, tc.target)); err != nil {
			t.Fatal(err)
		}
		const nobody = 65534
		root := os.Geteuid() == 0 && os.Chown(dir, nobody, nobody) == nil && os.Chmod(dir, tc.target) == nil
		r, s := openFor(t, open(t, dir))
		create(t, r, s)
		err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
			if err != nil || path == dir {
				return err
			}
			info, err := e.Info()
			if err != nil {
				return err
			}
			want := tc.files
			if e.IsDir() {
				want = tc.dirs
			}
			if info.Mode().Perm() != want {
				t.Errorf("in a directory with %s, %s has %s, want %s", tc.target, path, info.Mode(), want)
			}
			if uid, gid := ownerOf(info); root && (uid != nobody || gid != nobody) {
				t.Errorf("%s belongs to %d:%d, and not to the owner of the directory", path, uid, gid)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
