package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/ring"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// backupInStretches returns a backup that has two stretches of four parts, and its records.
func backupInStretches(t *testing.T) (*memory, *backup.Repository, *backup.Namespace, store) {
	t.Helper()
	target := &memory{files: map[string][]byte{}}
	r, err := backup.OpenFor(t.Context(), target, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	r.SortInStretches(1 << 20)
	s := store{}
	for i := range 8 * 8192 {
		key := fmt.Sprintf("k%06d", i)
		s[key] = backup.Record{
			Key: []byte(key), Value: []byte(key[:i%8]), ExpiresAt: int64(i % 3),
			Version: record.Version{Time: hlc.Timestamp(i + 1), Incarnation: 3, Changed: int64(i % 2)},
		}
	}
	m, _ := create(t, r, s)
	return target, r, m.Namespace("shop"), s
}

// Sorting changes no record. Each stretch passes the ring once, and the keys of a slice stay in order.
func TestRecordsInTheOrderOfTheRing(t *testing.T) {
	slow.Test(t)
	_, r, ns, want := backupInStretches(t)
	var last backup.Record
	var quarters []uint32
	for rec, err := range planned(t.Context(), r, ns, "", rest(t, r, &cluster{}, ns, "", backup.ByRing)) {
		if err != nil {
			t.Fatal(err)
		}
		w, ok := want[string(rec.Key)]
		if delete(want, string(rec.Key)); !ok || !bytes.Equal(rec.Value, w.Value) || rec.Version != w.Version || rec.ExpiresAt != w.ExpiresAt {
			t.Fatalf("got %+v, want %+v", rec, w)
		}
		if q := ring.VnodeOf(ring.TokenOf(rec.Key), 4); last.Key == nil || q != quarters[len(quarters)-1] {
			quarters = append(quarters, q)
		} else if bytes.Compare(rec.Key, last.Key) < 0 {
			t.Fatalf("%s follows %s", rec.Key, last.Key)
		}
		last = rec
	}
	if got := fmt.Sprint(quarters); len(want) > 0 || got != "[0 1 2 3 0 1 2 3]" {
		t.Errorf("%d records are missing, and the quarters of the ring came in the order %.60s", len(want), got)
	}
}

// A stretch is sent only if all of it could be read.
func TestDamageEndsSorting(t *testing.T) {
	target, r, ns, _ := backupInStretches(t)
	for name := range target.files {
		if strings.HasSuffix(name, ns.Parts[6].Layers[0].Keys.Name) {
			target.files[name] = []byte("something else")
		}
	}
	records, failure := 0, error(nil)
	for _, err := range planned(t.Context(), r, ns, "", rest(t, r, &cluster{}, ns, "", backup.ByRing)) {
		if failure = err; err == nil {
			records++
		}
	}
	if records != 4*8192 || !errors.Is(failure, backup.ErrDamaged) {
		t.Errorf("%d records, then %v", records, failure)
	}
}

// A directory does not notice that a context has ended.
func TestSortingEndsWithItsContext(t *testing.T) {
	_, r, ns, _ := backupInStretches(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	read := 0
	endless := func(context.Context) iter.Seq2[backup.Record, error] {
		return func(yield func(backup.Record, error) bool) {
			for cancel(); read < 100_000 && yield(backup.Record{Key: []byte("k")}, nil); read++ {
			}
		}
	}
	var failure error
	for _, err := range rest(t, r, &cluster{}, ns, "", backup.ByRing).Arrange(ctx, endless) {
		failure = err
	}
	if read > 0 || !errors.Is(failure, context.Canceled) {
		t.Errorf("%d records were read after the end: %v", read, failure)
	}
}

func TestBestOrder(t *testing.T) {
	r, err := backup.OpenFor(t.Context(), &memory{files: map[string][]byte{}}, nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("TMPDIR", "")
	small, large := &backup.Namespace{Records: 1000, Bytes: 1 << 20}, &backup.Namespace{Records: 1000, Bytes: 100 << 20}
	if r.BestOrder(&backup.Point{Namespace: small}) != backup.ByKeys || r.BestOrder(&backup.Point{Namespace: large}) != backup.ByRing {
		t.Errorf("the orders are %d for a small namespace and %d for a large one", r.BestOrder(&backup.Point{Namespace: small}), r.BestOrder(&backup.Point{Namespace: large}))
	}
	if r.TempDir = filepath.Join(t.TempDir(), "missing"); r.BestOrder(&backup.Point{Namespace: large}) != backup.ByKeys {
		t.Error("it would sort without a directory")
	}
	r.TempDir = ""
	if r.SortInStretches(1 << 58); r.BestOrder(&backup.Point{Namespace: &backup.Namespace{Bytes: 1 << 58}}) != backup.ByKeys {
		t.Error("it would sort without space")
	}
}
