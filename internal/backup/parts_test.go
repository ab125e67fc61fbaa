package backup_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kvasirdb/kvasir/internal/backup"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// A part that was divided still has the keys of its other half in its layers. They stay hidden when these keys are deleted.
func TestDeletedKeysBehindADividedPart(t *testing.T) {
	slow.Test(t)
	ctx, rng := context.Background(), rand.New(rand.NewPCG(1, 2))
	r, err := backup.OpenFor(ctx, open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	const half = 8192
	version := 0
	put := func(from, step, n int) {
		for i := range n {
			version++
			s.put(rng, fmt.Sprintf("k%07d", from+i*step), version)
		}
	}
	last := fmt.Sprintf("k%07d", 10*half-5)
	for _, step := range []struct {
		what   string
		change func()
	}{
		{"one part", func() { put(0, 10, half) }},
		{"a part that is full", func() { put(5, 10, half) }},
		{"its last key has a part of its own", func() { put(1, 1, 1) }},
		{"that key is deleted", func() { delete(s, last) }},
		{"all keys are deleted", func() { clear(s) }},
		{"there is one again", func() { put(10*half, 1, 1) }},
	} {
		step.change()
		m, _ := create(t, r, s)
		if n, err := r.Verify(ctx, m, &backup.Progress{}); err != nil || n != int64(len(s)) {
			t.Errorf("%s: verified %d records, want %d: %v", step.what, n, len(s), err)
		}
	}
}

// Files that are all intact can make up a backup that cannot be restored. Reading it back finds that.
func TestReadBackFindsPartsThatDoNotFit(t *testing.T) {
	ctx, rng := context.Background(), rand.New(rand.NewPCG(1, 2))
	r, err := backup.OpenFor(ctx, open(t, t.TempDir()), nil, "c1")
	if err != nil {
		t.Fatal(err)
	}
	s := store{}
	for i := range 10_000 {
		s.put(rng, fmt.Sprintf("k%05d", i), i+1)
	}
	m, _ := create(t, r, s)
	if err := r.ReadBack(ctx, m); err != nil {
		t.Fatal(err)
	}
	parts := m.Namespaces[0].Parts
	parts[0].Layers, parts[1].Layers = parts[1].Layers, parts[0].Layers
	if err := r.ReadBack(ctx, m); !errors.Is(err, backup.ErrDamaged) {
		t.Errorf("parts with the records of others: %v", err)
	}
}

// A node with little memory continues the backups of a larger one, and holds small parts only.
func TestPartsFollowTheBuffers(t *testing.T) {
	const records, size, buffer = 400, 10_000, 256 << 10
	r, s := openEmpty(t, open(t, t.TempDir()), nil), store{}
	for i := range records {
		key := fmt.Sprintf("k%04d", i)
		s[key] = backup.Record{Key: []byte(key), Value: make([]byte, size), Version: record.Version{Time: 1, Incarnation: 1}}
	}
	create(t, r, s)
	r.LimitBuffers(buffer)
	m, _ := create(t, r, s)
	for _, p := range m.Namespace("shop").Parts {
		if p.Bytes > buffer+size {
			t.Errorf("a part has %d bytes, and a buffer %d", p.Bytes, buffer)
		}
	}
	if err := r.ReadBack(t.Context(), m); err != nil || m.Namespace("shop").Records != records {
		t.Errorf("the backup has %d of %d records: %v", m.Namespace("shop").Records, records, err)
	}
}
