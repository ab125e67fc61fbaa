package storage

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Where damage appears after an Ingest has looked for it, the store is given up. Until it is closed
// Pebble tries to flush again and again, but that does not fill the logs.
func TestAnIngestThatMeetsNewDamage(t *testing.T) {
	tries := &failedFlushes{Handler: slog.DiscardHandler, enough: make(chan struct{})}
	cfg := testConfig(t, rottingFS{vfs.NewMem()})
	cfg.Logger = slog.New(tries)
	s, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close() // fails, since the store is damaged
	// The file lies among records that are flushed right before it.
	put(t, s, write("a", value(1, "x")), write("m", value(1, "x")), write("z", value(1, "x")))
	in, err := s.NewIngest(Place{1, 7})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(in.Add([]byte("l"), value(1, "x")), in.Add([]byte("n"), value(1, "x")), in.Finish(t.Context())); err != nil {
		t.Fatal(err)
	}
	<-s.BitRot.Damaged()
	<-tries.enough
	if n := tries.errors.Load(); n > 1 {
		t.Errorf("%d of the first 100 tries were logged as errors", n)
	}
}

// failedFlushes counts the flushes that Pebble says failed.
type failedFlushes struct {
	slog.Handler
	all, errors atomic.Int64
	enough      chan struct{}
}

func (f *failedFlushes) Enabled(context.Context, slog.Level) bool { return true }

func (f *failedFlushes) Handle(_ context.Context, r slog.Record) error {
	if r.Message != "flush or compaction failed" {
		return nil
	}
	if r.Level >= slog.LevelError {
		f.errors.Add(1)
	}
	if f.all.Add(1) == 100 {
		close(f.enough)
	}
	return nil
}

// rottingFS damages the tables that flushes write.
type rottingFS struct{ vfs.FS }

func (r rottingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := r.FS.Create(name, category)
	if err != nil || category != flushes || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return &rottingFile{File: f}, nil
}

type rottingFile struct {
	vfs.File
	begun bool
}

func (r *rottingFile) Write(b []byte) (int, error) {
	if !r.begun {
		b = bytes.Clone(b)
		b[4] ^= 1
		r.begun = true
	}
	return r.File.Write(b)
}
