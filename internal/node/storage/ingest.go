package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// incomingDir is where sorted files are written before they are ingested. What a
// crash leaves there is deleted at the next start.
const incomingDir = "incoming"

// Ingest is a sorted file of records of one vnode on its way into the store. It is used
// by one goroutine, and ended by Finish or Abort.
//
// Its records join what the store has, as those of Apply do: the file holds Merges only,
// and is ingested beside what is there. A Set in it would hide a greater record that was written
// earlier, and ingesting it by excision would hide all.
//
// REQUIRES: the vnode has no certificate and gets none, as in a transition. An Ingest does not look at
// it, as Apply does for repairs, and a promise does not wait for an Ingest.
type Ingest struct {
	store *Store
	place Place
	path  string
	w     *sstable.Writer
	keys  [][]byte // in the store
	size  int64
	// newest is the latest time of a record in the file.
	newest hlc.Timestamp
}

// NewIngest begins a file. Errors are ErrDiskFull and those of the file system.
func (s *Store) NewIngest(p Place) (*Ingest, error) {
	if err := s.failure(); err != nil {
		return nil, err
	}
	if s.Disk.full.Load() != nil {
		return nil, ErrDiskFull
	}
	dir := filepath.Join(s.cfg.Dir, incomingDir)
	if err := s.cfg.FS.MkdirAll(dir, 0o755); err != nil {
		return nil, fmt.Errorf("make %s: %w", dir, diskFull(err))
	}
	path := filepath.Join(dir, fmt.Sprintf("%d.sst", s.ingests.Add(1)))
	f, err := s.cfg.FS.Create(path, "kvasir-ingest")
	if err != nil {
		return nil, fmt.Errorf("create %s: %w", path, diskFull(err))
	}
	// It is synced in steps. Otherwise the log's next sync would wait for the whole file.
	f = vfs.NewSyncingFile(f, vfs.SyncingFileOptions{BytesPerSync: s.options.BytesPerSync})
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), s.options.MakeWriterOptions(lastLevel, s.db.TableFormat()))
	return &Ingest{store: s, place: p, path: path, w: w}, nil
}

// Add adds a record. Errors are ErrCorrupt for one that does not decode, and those of
// the file system.
// REQUIRES: keys come in ascending order, each once.
func (i *Ingest) Add(key, rec []byte) error {
	r, err := record.Decode(rec)
	if err != nil {
		return fmt.Errorf("%w: record of key %q: %w", ErrCorrupt, key, err)
	}
	i.newest = max(i.newest, r.Version.Time)
	k := appendRecordKey(nil, i.place.Namespace, i.place.Vnode, key)
	add := i.w.Merge
	if mutant.On("ingested-sets") {
		add = i.w.Set
	}
	if err := add(k, rec); err != nil {
		return fmt.Errorf("write %s: %w", i.path, diskFull(err))
	}
	i.keys = append(i.keys, k)
	i.size += int64(len(key) + len(rec))
	return nil
}

// SizeBytes returns how many bytes of keys and records the file has.
func (i *Ingest) SizeBytes() int64 { return i.size }

// Finish ingests the file. On return its records are visible, and on disk.
func (i *Ingest) Finish(ctx context.Context) error {
	err := i.w.Close()
	if err == nil && len(i.keys) > 0 {
		err = i.ingest(ctx)
	}
	if err != nil || len(i.keys) == 0 {
		i.remove()
	}
	if err != nil {
		return fmt.Errorf("ingest %s: %w", i.path, diskFull(err))
	}
	return nil
}

func (i *Ingest) ingest(ctx context.Context) error {
	s := i.store
	first := i.keys[0]
	err := s.BitRot.checkSeeks(ctx, func(t *pebble.SSTableInfo) (below, from []byte) {
		if bytes.Compare(t.Smallest.UserKey, first) > 0 || bytes.Compare(first, t.Largest.UserKey) > 0 {
			return nil, nil
		}
		return nil, first
	})
	if err != nil {
		return err
	}
	if err := s.reserveFor(i.newest); err != nil {
		return err
	}
	s.latches.raise(i.newest)
	// No version may be cached as exact that was found without the file's records.
	defer s.latches.suspend(rangeOf(i.place)).resumeKeys(slices.Values(i.keys))
	defer s.hurry()()
	if err := s.commit(func() error { return s.db.Ingest(ctx, []string{i.path}) }); err != nil {
		return err
	}
	s.scheduleMarker()
	for _, k := range i.keys { // after the records are visible, as in apply
		s.Trees.touch(i.place, k[placeKeyLen:])
	}
	s.heads.Delete(i.place)
	s.forgetCounts(i.place)
	return nil
}

// Abort drops the file.
func (i *Ingest) Abort() {
	if err := i.w.Close(); err != nil {
		i.store.cfg.Logger.Debug("closing a file that is dropped", "path", i.path, "err", err)
	}
	i.remove()
}

func (i *Ingest) remove() {
	if err := i.store.cfg.FS.Remove(i.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		i.store.cfg.Logger.Warn("cannot delete a file that is dropped", "path", i.path, "err", err)
	}
}

// diskFull tells a full disk from other failures: what could not be written is not lost.
func diskFull(err error) error {
	if noSpace(err) {
		return fmt.Errorf("%w: %w", ErrDiskFull, err)
	}
	return err
}

// dropIngests deletes what a crash has left of files that were not ingested.
func (s *Store) dropIngests() error {
	dir := filepath.Join(s.cfg.Dir, incomingDir)
	if err := s.cfg.FS.RemoveAll(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove %s: %w", dir, err)
	}
	return nil
}
