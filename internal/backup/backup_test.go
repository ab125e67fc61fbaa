package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// store is a namespace in memory.
type store map[string]backup.Record

func (s store) put(rng *rand.Rand, key string, version int) {
	s[key] = backup.Record{
		Key: []byte(key), Value: fmt.Appendf(nil, "%d %x", version, make([]byte, rng.IntN(200))),
		Version: record.Version{Time: hlc.Timestamp(version), Incarnation: 3, Changed: int64(rng.IntN(2) * version)}, ExpiresAt: int64(rng.IntN(2)) * 1e13,
	}
}

func (s store) read(context.Context, string) iter.Seq2[backup.Record, error] {
	return func(yield func(backup.Record, error) bool) {
		for _, k := range slices.Sorted(maps.Keys(s)) {
			if !yield(s[k], nil) {
				return
			}
		}
	}
}

// text describes records, so that they can be compared.
func text(t *testing.T, records iter.Seq2[backup.Record, error]) []string {
	t.Helper()
	var out []string
	for r, err := range records {
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, fmt.Sprintf("%s %s %s %d", r.Key, r.Value, r.Version, r.ExpiresAt))
	}
	return out
}

func create(t *testing.T, r *backup.Repository, s store) (*backup.Manifest, *backup.Progress) {
	t.Helper()
	p := &backup.Progress{}
	m, err := r.Create(context.Background(), []backup.Namespace{{Name: "shop"}}, nil, s.read, p)
	if err != nil {
		t.Fatal(err)
	}
	return m, p
}

func newKey(t *testing.T) *backup.Key {
	t.Helper()
	text, err := backup.NewKey()
	path := filepath.Join(t.TempDir(), "key")
	if err == nil {
		err = os.WriteFile(path, []byte(text), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	key, err := backup.ReadKey(path)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// Each backup has what was there when it was made, whatever came later, and whichever others were deleted.
func TestEachBackupIsWhole(t *testing.T) {
	slow.Test(t)
	ctx := context.Background()
	for _, name := range []string{"directory", "directory, encrypted", "S3", "divided manifests"} {
		t.Run(name, func(t *testing.T) {
			var key *backup.Key
			target := open(t, t.TempDir())
			switch name {
			case "S3":
				target = openS3(t, func(h http.Handler) http.Handler { return h })
			case "directory, encrypted":
				key = newKey(t)
			}
			r, err := backup.OpenFor(ctx, target, key, "c1")
			if err != nil {
				t.Fatal(err)
			}
			if name == "divided manifests" {
				r.DivideManifests(1000, 2)
			}
			rng := rand.New(rand.NewPCG(1, 2))
			s, version := store{}, 0
			var wants [][]string
			var ids []string
			for round := range 7 {
				changes := []int{0, 30_000, 0, 300, 20_000, 10, 300}[round]
				for range changes {
					version++
					key := fmt.Sprintf("k%06d", rng.IntN(60_000))
					if rng.IntN(4) == 0 {
						delete(s, key)
					} else {
						s.put(rng, key, version)
					}
				}
				m, _ := create(t, r, s)
				wants, ids = append(wants, text(t, s.read(ctx, ""))), append(ids, m.ID)
			}
			if _, err := r.Delete(ctx, []string{ids[1], ids[4]}, time.Now().Add(48*time.Hour)); err != nil {
				t.Fatal(err)
			}
			for i, id := range ids {
				m, err := r.Backup(ctx, id)
				if i == 1 || i == 4 {
					if err == nil {
						t.Errorf("backup %d is still there", i)
					}
					continue
				}
				if err != nil {
					t.Fatal(err)
				}
				if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != int64(len(wants[i])) {
					t.Errorf("backup %d: verified %d records, want %d: %v", i, n, len(wants[i]), err)
				}
				if got := text(t, r.Records(ctx, m.Namespace("shop"), nil)); !slices.Equal(got, wants[i]) {
					t.Errorf("backup %d has %d records, and not the %d that were there", i, len(got), len(wants[i]))
				}
				want := slices.DeleteFunc(slices.Clone(wants[i]), func(s string) bool { return !strings.HasPrefix(s, "k0012") })
				if got := text(t, r.Records(ctx, m.Namespace("shop"), []byte("k0012"))); !slices.Equal(got, want) {
					t.Errorf("backup %d has %d records with a prefix, want %d", i, len(got), len(want))
				}
			}
		})
	}
}

// A manifest is divided if it would be too large to be read. Smaller ones keep their form, which earlier programs read. These refuse
// a target with a divided manifest, and take that for damaged if they have opened the target before.
func TestLargeManifestsAreDivided(t *testing.T) {
	slow.Test(t)
	ctx, dir := context.Background(), t.TempDir()
	r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s, rng := store{}, rand.New(rand.NewPCG(15, 16))
	for i := range 40_000 {
		s.put(rng, fmt.Sprintf("k%06d", i), i+1)
	}
	whole, _ := create(t, r, s)
	expected, actual, err := whole.Sizes()
	if err != nil || expected < actual || expected > actual+3 {
		t.Errorf("a manifest is expected to have %d bytes, and has %d: %v", expected, actual, err)
	}
	format := func() string {
		b, err := os.ReadFile(filepath.Join(dir, "kvasir-backups.json"))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Fields(string(b))[2]
	}
	// The times in a manifest can be a few digits longer.
	r.DivideManifests(expected+50, 2)
	if m, _ := create(t, r, s); len(m.Namespaces[0].Lists) != 0 || len(m.Namespaces[0].Parts) != 5 || format() != "1," {
		t.Errorf("a manifest that is small enough has %d lists, in a target of format %s", len(m.Namespaces[0].Lists), format())
	}
	r.DivideManifests(expected-50, 2)
	m, _ := create(t, r, s)
	if len(m.Namespaces[0].Lists) != 3 || len(m.Namespaces[0].Parts) != 0 || format() != "2," {
		t.Errorf("a manifest that is too large has %d lists, in a target of format %s", len(m.Namespaces[0].Lists), format())
	}
	if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != 40_000 {
		t.Errorf("%d records: %v", n, err)
	}
	// A damaged list is found. The next backup does not need it, and is whole.
	list := m.Namespaces[0].Lists[1].Name
	path := filepath.Join(dir, "objects", list[:2], list)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)/2] ^= 4
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Verify(ctx, m, &backup.Progress{}); !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), list) {
		t.Errorf("with a damaged list: %v", err)
	}
	if _, err := r.Delete(ctx, []string{whole.ID}, time.Now().Add(48*time.Hour)); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("objects were deleted without knowing which are needed: %v", err)
	} else if !strings.Contains(err.Error(), "the backups were deleted") {
		t.Errorf("the error does not say that the backup is gone: %v", err)
	}
	m, _ = create(t, r, s)
	if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != 40_000 {
		t.Errorf("after a damaged list, the next backup has %d records: %v", n, err)
	}
}

// Only what has changed is sent: after 1% of all records did, less than 3% of the bytes.
func TestUnchangedRecordsAreNotSentAgain(t *testing.T) {
	slow.Test(t)
	r, err := backup.OpenFor(context.Background(), open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(3, 4))
	s := store{}
	put := func(i, version int) {
		value := make([]byte, 1000)
		for i := range value {
			value[i] = byte(rng.Uint32())
		}
		key := fmt.Sprintf("k%06d", i)
		s[key] = backup.Record{Key: []byte(key), Value: value, Version: record.Version{Time: hlc.Timestamp(version), Incarnation: 1}}
	}
	const records = 40_000
	for i := range records {
		put(i, 1)
	}
	_, first := create(t, r, s)
	if _, again := create(t, r, s); again.Sent.Load() > first.Sent.Load()/1000 {
		t.Errorf("%d bytes were sent, and nothing had changed", again.Sent.Load())
	}
	for range records / 100 {
		put(rng.IntN(records), 2)
	}
	_, second := create(t, r, s)
	share := float64(second.Sent.Load()) / float64(first.Sent.Load())
	t.Logf("after 1%% of %d records changed, %.2f%% of the bytes were sent", records, 100*share)
	if share > 0.03 {
		t.Errorf("%d of %d bytes were sent", second.Sent.Load(), first.Sent.Load())
	}
}

// One changed bit, a missing end or a missing file is found, and the message names the file.
func TestDamageIsFound(t *testing.T) {
	ctx, dir := context.Background(), t.TempDir()
	r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	for i := range 100 {
		s.put(rand.New(rand.NewPCG(5, 6)), fmt.Sprint(i), i+1)
	}
	m, _ := create(t, r, s)
	verify := func() error {
		m, err := r.Backup(ctx, m.ID)
		if err == nil {
			_, err = r.Verify(ctx, m, &backup.Progress{})
		}
		return err
	}
	if err := verify(); err != nil {
		t.Fatal(err)
	}
	files := 0
	err = filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || e.Name() == "kvasir-backups.json" {
			return err
		}
		files++
		whole, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		flipped := slices.Clone(whole)
		flipped[len(whole)/2] ^= 4
		for damage, content := range map[string][]byte{"a flipped bit": flipped, "a missing end": whole[:len(whole)-1], "no content": nil} {
			if err := os.WriteFile(path, content, 0o600); err != nil {
				return err
			}
			if err := verify(); err == nil || !strings.Contains(err.Error(), e.Name()) {
				t.Errorf("%s of %s: error = %v", damage, e.Name(), err)
			}
		}
		return os.WriteFile(path, whole, 0o600)
	})
	if err != nil || files != 3 {
		t.Errorf("%d files: %v", files, err)
	}
}

// The newest backup is the last one, also of several that began in the same second.
func TestBackupsAreInOrder(t *testing.T) {
	ctx := context.Background()
	r, err := backup.OpenFor(ctx, open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	for range 20 {
		last, _ := create(t, r, store{})
		if newest, err := r.Backup(ctx, ""); err != nil || newest.ID != last.ID {
			t.Fatalf("the newest backup is %v, want %s: %v", newest, last.ID, err)
		}
	}
}

// A mistyped name deletes nothing, neither the label of the target nor anything outside of it.
func TestDeleteTakesNamesOnly(t *testing.T) {
	ctx, dir := context.Background(), t.TempDir()
	outside := filepath.Join(dir, "outside")
	if err := os.WriteFile(outside, []byte("content"), 0o600); err != nil {
		t.Fatal(err)
	}
	r, err := backup.OpenFor(ctx, open(t, filepath.Join(dir, "target")), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	create(t, r, store{})
	for _, id := range []string{"", "../kvasir-backups.json", "../../outside"} {
		if _, err := r.Delete(ctx, []string{id}, time.Now()); err == nil {
			t.Errorf("%q was deleted", id)
		}
	}
	if _, err := os.Stat(outside); err != nil {
		t.Error(err)
	}
}

// A schedule deletes the backups that are too old, also while another one is damaged. That one remains.
func TestPruneBesideADamagedBackup(t *testing.T) {
	ctx, dir := context.Background(), t.TempDir()
	r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	s.put(rand.New(rand.NewPCG(13, 14)), "k", 1)
	var ids []string
	for range 5 {
		m, _ := create(t, r, s)
		ids = append(ids, m.ID)
	}
	if err := os.Truncate(filepath.Join(dir, "backups", ids[1]), 10); err != nil {
		t.Fatal(err)
	}
	if err := r.Prune(ctx, 2, time.Hour, time.Now()); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("with a damaged backup, and none to delete: %v", err)
	}
	if err := r.Prune(ctx, 2, 0, time.Now()); !errors.Is(err, backup.ErrDamaged) || !strings.Contains(err.Error(), ids[1]) {
		t.Errorf("with a damaged backup: %v", err)
	}
	left, err := os.ReadDir(filepath.Join(dir, "backups"))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, f := range left {
		got = append(got, f.Name())
	}
	if want := []string{ids[1], ids[3], ids[4]}; !slices.Equal(got, want) {
		t.Errorf("the backups %v remain, want %v", got, want)
	}
}

func TestTargetsThatDoNotFit(t *testing.T) {
	ctx, dir, key := context.Background(), t.TempDir(), newKey(t)
	if _, err := backup.Open(ctx, open(t, dir), nil); !errors.Is(err, backup.ErrNoBackups) {
		t.Errorf("an empty directory: %v", err)
	}
	r, err := backup.OpenFor(ctx, open(t, dir), key, "c1")
	if err != nil {
		t.Fatal(err)
	}
	create(t, r, store{})
	for _, tc := range []struct {
		key     *backup.Key
		cluster string
		want    string
	}{
		{nil, "c1", "are encrypted: pass their key"},
		{newKey(t), "c1", "encrypted with another key"},
		{key, "c2", "backups of another cluster"},
	} {
		if _, err := backup.OpenFor(ctx, open(t, dir), tc.key, tc.cluster); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("error = %v, want %q", err, tc.want)
		}
	}
	label := filepath.Join(dir, "kvasir-backups.json")
	if err := os.WriteFile(label, []byte(`{"format": 3}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := backup.Open(ctx, open(t, dir), key); err == nil || !strings.Contains(err.Error(), "newer than this program") {
		t.Errorf("a newer format: %v", err)
	}
}

// If a backup fails, nothing looks like one, and the next one sends only the rest.
func TestABackupGoesOn(t *testing.T) {
	ctx := context.Background()
	r, err := backup.OpenFor(ctx, open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	rng := rand.New(rand.NewPCG(7, 8))
	for i := range 50_000 {
		s.put(rng, fmt.Sprintf("k%06d", i), i+1)
	}
	lost := errors.New("the cluster is gone")
	broken := func(ctx context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			n := 0
			for rec := range s.read(ctx, name) {
				if n++; n == 40_000 {
					yield(backup.Record{}, lost)
					return
				}
				if !yield(rec, nil) {
					return
				}
			}
		}
	}
	first := &backup.Progress{}
	content := []backup.Namespace{{Name: "shop"}}
	if _, err := r.Create(ctx, content, nil, broken, first); !errors.Is(err, lost) {
		t.Fatalf("error = %v", err)
	}
	if _, err := r.Backup(ctx, ""); !errors.Is(err, backup.ErrNoBackups) {
		t.Errorf("after a failure: %v", err)
	}
	m, second := create(t, r, s)
	if second.Sent.Load() > first.Sent.Load() {
		t.Errorf("%d bytes were sent before the failure, and %d after it", first.Sent.Load(), second.Sent.Load())
	}
	if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != 50_000 {
		t.Errorf("%d records: %v", n, err)
	}
}

// A namespace that is dropped meanwhile does not prevent the backup of the others.
func TestADroppedNamespaceIsLeftOut(t *testing.T) {
	ctx := context.Background()
	r, err := backup.OpenFor(ctx, open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	s.put(rand.New(rand.NewPCG(1, 1)), "k", 1)
	read := func(ctx context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for rec := range s.read(ctx, name) {
				if !yield(rec, nil) {
					return
				}
			}
			if name == "dropped" {
				yield(backup.Record{}, backup.ErrDropped)
			}
		}
	}
	m, err := r.Create(ctx, []backup.Namespace{{Name: "dropped"}, {Name: "shop"}}, nil, read, &backup.Progress{})
	if err != nil || len(m.Namespaces) != 1 || m.Namespace("shop") == nil {
		t.Errorf("the backup is %+v: %v", m, err)
	}
	if _, err := r.Create(ctx, []backup.Namespace{{Name: "dropped"}}, nil, read, &backup.Progress{}); !errors.Is(err, backup.ErrDropped) {
		t.Errorf("a backup of a dropped namespace only: %v", err)
	}
}

func TestASwapFailsTheWholeBackup(t *testing.T) {
	r, err := backup.OpenFor(t.Context(), open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	read := func(_ context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			if name == "shop-new" {
				yield(backup.Record{}, backup.ErrSwapped)
			}
		}
	}
	m, err := r.Create(t.Context(), []backup.Namespace{{Name: "shop"}, {Name: "shop-new"}}, nil, read, &backup.Progress{})
	if m != nil || !errors.Is(err, backup.ErrSwapped) {
		t.Errorf("the backup is %+v: %v", m, err)
	}
}

func open(t *testing.T, dir string) backup.Target {
	t.Helper()
	target, err := backup.OpenTarget(dir, os.Getenv)
	if err != nil {
		t.Fatal(err)
	}
	return target
}

// A store that is slow, refuses one request in eight, and loses connections halfway, only makes a backup slower.
func TestAnUnreliableStore(t *testing.T) {
	slow.Test(t)
	var requests atomic.Int64
	target := openS3(t, func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch requests.Add(1) % 16 {
			case 3:
				time.Sleep(50 * time.Millisecond)
			case 7:
				http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
				return
			case 11:
				if c, _, err := w.(http.Hijacker).Hijack(); err == nil {
					c.Close()
					return
				}
			}
			h.ServeHTTP(w, r)
		})
	})
	ctx := context.Background()
	r, err := backup.OpenFor(ctx, target, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s, rng := store{}, rand.New(rand.NewPCG(9, 10))
	for i := range 100_000 {
		s.put(rng, fmt.Sprintf("k%06d", i), i+1)
	}
	m, _ := create(t, r, s)
	if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != 100_000 {
		t.Errorf("%d records: %v", n, err)
	}
	if requests.Load() < 32 {
		t.Errorf("there were only %d requests", requests.Load())
	}
}

// Damage does not spread into later backups: Create replaces files that are missing or cut short, and with Full all of them.
// A damaged manifest is passed over.
func TestDamageDoesNotSpread(t *testing.T) {
	ctx := context.Background()
	for _, tc := range []struct {
		name   string
		damage func([]byte) []byte
		full   bool
	}{
		{"a missing file", func([]byte) []byte { return nil }, false},
		{"a missing end", func(b []byte) []byte { return b[:len(b)-1] }, false},
		{"a flipped bit", func(b []byte) []byte { b[len(b)/2] ^= 4; return b }, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
			if err != nil {
				t.Fatal(err)
			}
			s, rng := store{}, rand.New(rand.NewPCG(11, 12))
			for i := range 100 {
				s.put(rng, fmt.Sprint(i), i+1)
			}
			first, _ := create(t, r, s)
			paths, err := filepath.Glob(filepath.Join(dir, "objects", "*", "*"))
			if err != nil || len(paths) != 2 {
				t.Fatalf("%d objects: %v", len(paths), err)
			}
			if tc.full {
				paths = append(paths, filepath.Join(dir, "backups", first.ID))
			}
			for _, path := range paths {
				b, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if b = tc.damage(b); b == nil {
					err = os.Remove(path)
				} else {
					err = os.WriteFile(path, b, 0o600)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			r.Full = tc.full
			second, _ := create(t, r, s)
			if n, err := r.Verify(ctx, second, &backup.Progress{}); err != nil || n != 100 {
				t.Errorf("the next backup has %d records: %v", n, err)
			}
		})
	}
}

// fullDisk is a target without space for objects.
type fullDisk struct{ backup.Target }

func (f fullDisk) Put(ctx context.Context, name string, content []byte) error {
	if strings.HasPrefix(name, "objects/") {
		return errFull
	}
	return f.Target.Put(ctx, name, content)
}

var errFull = errors.New("no space left on device")

// The error is why the backup failed, and not that its other parts were then canceled.
func TestAFullTarget(t *testing.T) {
	ctx := context.Background()
	r, err := backup.OpenFor(ctx, fullDisk{open(t, t.TempDir())}, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	endless := func(ctx context.Context, _ string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for i := 0; ctx.Err() == nil; i++ {
				if !yield(backup.Record{Key: fmt.Appendf(nil, "%09d", i)}, nil) {
					return
				}
			}
			yield(backup.Record{}, ctx.Err())
		}
	}
	_, err = r.Create(ctx, []backup.Namespace{{Name: "shop"}}, nil, endless, &backup.Progress{})
	if !errors.Is(err, errFull) || errors.Is(err, context.Canceled) {
		t.Errorf("error = %v", err)
	}
}
