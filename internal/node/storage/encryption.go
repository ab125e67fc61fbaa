package storage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
)

// openKeyring makes the cipher the outermost layer of the store's file system, if the directory is encrypted or is to be.
func (s *Store) openKeyring() (err error) {
	s.keyring, err = cryptfs.Open(s.disk, s.cfg.Dir, s.cfg.MasterKeys)
	if errors.Is(err, cryptfs.ErrKeyNeeded) {
		return err
	}
	if err != nil {
		return s.openError(err)
	}
	s.cfg.FS = s.keyring.Wrap(s.cfg.FS)
	return nil
}

// Keyring returns the keys of the directory, or nil if it is not encrypted.
func (s *Store) Keyring() *cryptfs.Keyring { return s.keyring }

// openContent opens a table or a blob file past tableFS, which reports the damage that it meets.
func (e *engine) openContent(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	return e.keyring.Wrap(e.disk).Open(path, opts...)
}

// RewriteStale has compactions replace the tables and blob files that are plain, or encrypted with an old store key. After each one it
// calls rest with the time that the compaction took. It returns ErrDiskFull if the disk is nearly full.
// REQUIRES: the directory is encrypted.
func (s *Store) RewriteStale(ctx context.Context, rest func(worked time.Duration)) error {
	for {
		stale, err := s.staleTables()
		if err != nil || len(stale) == 0 {
			return err
		}
		for i := range stale {
			if err := ctx.Err(); err != nil {
				return err
			}
			began := time.Now()
			if err := s.rewriteStale(ctx, &stale[i]); err != nil {
				return fmt.Errorf("rewrite %s: %w", tableName(&stale[i]), err)
			}
			rest(time.Since(began))
		}
	}
}

func (s *Store) rewriteStale(ctx context.Context, table *pebble.SSTableInfo) error {
	if !s.live(table) {
		return nil
	}
	if s.Disk.RefusesRecords() != "" {
		return ErrDiskFull
	}
	s.rewritingStale.Store(true)
	defer s.rewritingStale.Store(false)
	return s.rewrite(ctx, table)
}

// staleTables returns the tables that are stale, or point into a stale blob file.
func (s *Store) staleTables() (stale []pebble.SSTableInfo, _ error) {
	blobs, err := s.staleBlobs()
	if err != nil {
		return nil, err
	}
	tables, err := s.tables()
	if err != nil {
		return nil, err
	}
	for _, table := range tables {
		isStale, err := s.keyring.IsStale(tableName(&table))
		if err != nil {
			return nil, err
		}
		for _, id := range table.GetBlobReferenceFiles() {
			isStale = isStale || blobs[uint64(id)]
		}
		if isStale {
			stale = append(stale, table)
		}
	}
	// The lowest level comes first: its compactions also take in the tables above it.
	slices.Reverse(stale)
	return stale, nil
}

// staleBlobs says for the id of each blob file whether it is stale.
func (s *Store) staleBlobs() (map[uint64]bool, error) {
	files, err := s.blobFiles()
	if err != nil {
		return nil, err
	}
	stale := map[uint64]bool{}
	for _, f := range files {
		if stale[f.id], err = s.keyring.IsStale(f.name); err != nil {
			return nil, err
		}
	}
	return stale, nil
}
