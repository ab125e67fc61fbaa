package backup_test

import (
	"context"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// made describes a backup: its namespaces, "all" first if it is one of the cluster, -NAME for a namespace that is dropped meanwhile,
// and !NAME for one that the schedule leaves out. With no-access, it lacks the users.
func made(t *testing.T, r *backup.Repository, version int, what string) *backup.Manifest {
	t.Helper()
	r.Partial = true
	state := &backup.State{Settings: map[string]string{"backup.except": "-"}}
	var namespaces []backup.Namespace
	dropped := map[string]bool{}
	for word := range strings.FieldsSeq(what) {
		switch name := word[1:]; {
		case word == "all":
			r.Partial = false
		case word == "no-access":
			state.NoAccess = "no leader"
		case word[0] == '!':
			state.Settings["backup.except"] = name
		case word[0] == '-':
			dropped[name] = true
			namespaces = append(namespaces, backup.Namespace{Name: name})
		default:
			namespaces = append(namespaces, backup.Namespace{Name: word})
		}
	}
	read := func(_ context.Context, name string) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			if dropped[name] {
				yield(backup.Record{}, backup.ErrDropped)
				return
			}
			yield(backup.Record{Key: []byte(name), Value: fmt.Appendf(nil, "%s %d", name, version), Version: record.Version{Time: hlc.Timestamp(version)}}, nil)
		}
	}
	m, err := r.Create(context.Background(), namespaces, state, read, &backup.Progress{})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// However backups are deleted, each namespace keeps as many whole ones as were asked for.
func TestEachNamespaceKeepsBackups(t *testing.T) {
	slow.Test(t)
	for _, tc := range []struct {
		name    string
		backups []string
		damaged int // the number of a backup, or 0
		keep    int
		want    []int
	}{
		{"a later one of one namespace", []string{"all users orders", "orders"}, 0, 1, []int{1, 2}},
		{"one of each namespace, without the cluster", []string{"all users orders", "users", "orders"}, 0, 1, []int{1, 2, 3}},
		{"a later one of all", []string{"all users orders", "orders", "all users orders"}, 0, 1, []int{3}},
		{"two of each", []string{"all users orders", "orders", "all users orders", "users"}, 0, 2, []int{1, 2, 3, 4}},
		{"a dropped namespace", []string{"all users orders", "orders", "all users", "all users"}, 0, 2, []int{3, 4}},
		{"a dropped namespace, too early", []string{"all users orders", "orders", "all users"}, 0, 2, []int{1, 2, 3}},
		{"a namespace that is left out", []string{"all users logs", "all users !logs", "all users !logs"}, 0, 1, []int{1, 3}},
		{"a namespace that was renamed meanwhile", []string{"all users orders", "all users -orders"}, 0, 1, []int{1, 2}},
		{"later ones without the users", []string{"all orders", "all orders no-access", "all orders no-access"}, 0, 1, []int{1, 3}},
		{"a damaged one", []string{"all users", "all users", "all users"}, 3, 1, []int{2, 3}},
		{"a damaged one before whole ones", []string{"all users", "all users", "all users"}, 1, 1, []int{3}},
	} {
		for _, way := range []string{"schedule", "kvctl"} {
			t.Run(tc.name+", "+way, func(t *testing.T) {
				ctx, dir := context.Background(), t.TempDir()
				r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
				if err != nil {
					t.Fatal(err)
				}
				var ids []string
				objects := map[string]bool{}
				for i, what := range tc.backups {
					ids = append(ids, made(t, r, i+1, what).ID)
					paths, err := filepath.Glob(filepath.Join(dir, "objects", "*", "*"))
					if err != nil {
						t.Fatal(err)
					}
					for _, path := range paths {
						if i+1 == tc.damaged && !objects[path] {
							flip(t, path)
						}
						objects[path] = true
					}
				}
				if way == "schedule" {
					err := r.Prune(ctx, tc.keep, 0, time.Now())
					if damaged := err != nil && strings.Contains(err.Error(), "is damaged"); damaged != (tc.damaged == len(ids)) {
						t.Errorf("error = %v", err)
					}
				} else {
					all, err := r.Backups(ctx)
					if err != nil {
						t.Fatal(err)
					}
					old, _, err := r.Obsolete(ctx, all, tc.keep, 0, time.Now())
					if err != nil {
						t.Fatal(err)
					}
					if _, err := r.Delete(ctx, old, time.Now()); err != nil {
						t.Fatal(err)
					}
				}
				left, err := r.Backups(ctx)
				var got []int
				for _, m := range left {
					got = append(got, slices.Index(ids, m.ID)+1)
				}
				if err != nil || !slices.Equal(got, tc.want) {
					t.Errorf("backups %v remain, want %v: %v", got, tc.want, err)
				}
			})
		}
	}
}

// flip changes a bit in the middle of a file.
func flip(t *testing.T, path string) {
	t.Helper()
	b, err := os.ReadFile(path)
	if err == nil {
		b[len(b)/2] ^= 4
		err = os.WriteFile(path, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// What was read back is noted for as long as the backup exists. Damage is found, also by a later deletion.
func TestReadBack(t *testing.T) {
	ctx, dir := context.Background(), t.TempDir()
	r, err := backup.OpenFor(ctx, open(t, dir), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	readers := func(m *backup.Manifest) string {
		t.Helper()
		all, err := r.Readers(ctx)
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintf("%q", all[m.ID])
	}
	first := made(t, r, 1, "all users")
	for _, node := range []string{"", "node2", "db3.example"} {
		if err := r.ReadBack(ctx, first); err != nil {
			t.Error(err)
		}
		if err := r.NoteReader(ctx, first.ID, node); err != nil {
			t.Error(err)
		}
	}
	if got := readers(first); got != `["" "db3.example" "node2"]` {
		t.Errorf("the readers are %s", got)
	}
	paths, err := filepath.Glob(filepath.Join(dir, "objects", "*", "*"))
	if err != nil || len(paths) != 2 {
		t.Fatal(paths, err)
	}
	second := made(t, r, 2, "all users")
	flip(t, paths[0])
	if err := r.ReadBack(ctx, first); err == nil || !strings.Contains(err.Error(), filepath.Base(paths[0])) {
		t.Errorf("of a damaged backup: %v", err)
	}
	if damaged, err := r.Damaged(ctx, first.ID); !damaged || err != nil {
		t.Errorf("the damage is not noted: %v", err)
	}
	flip(t, paths[0])
	if err := r.ReadBack(ctx, first); err == nil || !strings.Contains(err.Error(), "found before") {
		t.Errorf("of a backup in which a sample may miss the damage: %v", err)
	}
	if err := r.NoteDamage(ctx, first.ID, nil); err != nil {
		t.Fatal(err)
	}
	if err := r.ReadBack(ctx, first); err != nil {
		t.Errorf("of a repaired backup: %v", err)
	}
	all, err := r.Backups(ctx)
	if err != nil {
		t.Fatal(err)
	}
	if _, damage, err := r.Obsolete(ctx, all[:1], 0, time.Hour, time.Now()); damage != nil || err != nil {
		t.Errorf("nothing is to be deleted, and backups are read: %v, %v", damage, err)
	}
	if _, err := r.Delete(ctx, []string{first.ID}, time.Now()); err != nil {
		t.Fatal(err)
	}
	if got := readers(first); got != "[]" {
		t.Errorf("the notes about a deleted backup remain: %s", got)
	}
	if err := os.RemoveAll(filepath.Join(dir, "objects")); err != nil {
		t.Fatal(err)
	}
	if err := r.ReadBack(ctx, second); err == nil {
		t.Errorf("without any object: %v", err)
	}
}
