package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Value separation (Lu et al., "WiscKey", 2016): a flush writes large records to blob files, and tables hold only their keys and
// positions. Compactions then copy a few dozen bytes of a record instead of all of it. But neighbouring records stay in the files of
// different flushes, so reads in key order become random reads. That is why Config.MinBlobBytes has to ask for it,
// except for huge values.

const (
	blobSuffix = ".blob"
	// hugeBytes is the size from which a value is always separated. In a table, such a value is part of a block that no cache can hold. Each
	// read of a neighbouring key, and each seek that ends there, would load all of it into fresh memory.
	hugeBytes = 2 << 20
	// blobFileBytes is larger than the tables of a flush, since a blob file stays as it is, and each takes a descriptor.
	blobFileBytes = 8 << 20
	// maxBlobDepth is over how many blob files the records of a range of keys may be spread before a compaction sorts them into new ones.
	// A scan needs a block of each in the cache.
	maxBlobDepth = 1000
	// blobGarbage is the share of overwritten and deleted records from which blob files are rewritten, and shortBlobGarbage the same
	// while the disk is nearly full.
	blobGarbage      = 0.2
	shortBlobGarbage = 0.01
	// futilePause is for how long no blob file is rewritten after a rewrite that freed nothing. Pebble counts the values that were excised
	// from a table as garbage, but copies them until the table is compacted. It would rewrite their file again and again.
	futilePause = 10 * time.Second
)

// separatedBytes returns the size from which a record goes to a blob file if it is written as a Set.
func (e *engine) separatedBytes() int { return min(cmp.Or(e.cfg.MinBlobBytes, hugeBytes), hugeBytes) }

func (s *Store) separationPolicy() pebble.ValueSeparationPolicy {
	p := pebble.ValueSeparationPolicy{Enabled: true, MinimumSize: s.separatedBytes(), MaxBlobReferenceDepth: maxBlobDepth, TargetGarbageRatio: blobGarbage}
	if s.rewritingStale.Load() {
		p.MaxBlobReferenceDepth = 0 // compactions copy the values into new blob files
	}
	switch futile := s.futileRewriteAt.Load(); {
	case futile != nil && time.Since(*futile) < futilePause:
		p.TargetGarbageRatio = 1
	case !s.opened.Load() || s.closing.Err() != nil:
		p.TargetGarbageRatio = 1 // no rewrites, since BitRot.checkRewrite needs the database
	case s.Disk.Short():
		p.TargetGarbageRatio = shortBlobGarbage
	}
	return p
}

// spanPolicy gives records tables of their own. Hints and rows are soon deleted, so they are separated only if nothing but huge values is.
//
// Most memtables also have something that the node notes about itself. A table with that and some records would overlap all
// records after them, so that even those which arrive in order, as in a restore, would be written again in each level.
func (s *Store) spanPolicy(start []byte) (_ pebble.SpanPolicy, end []byte, _ error) {
	if len(start) == 0 || start[0] <= kindRecord {
		return pebble.SpanPolicy{}, []byte{kindRecord + 1}, nil
	}
	if s.separatedBytes() == hugeBytes {
		return pebble.SpanPolicy{}, nil, nil
	}
	return pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency}, nil, nil
}

// openBlob opens a blob file for Pebble, which would panic if the file were missing or its footer damaged.
func (t tableFS) openBlob(path string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := t.FS.Open(path, opts...)
	if err == nil {
		if err = t.store.checkBlobFooter(f); err == nil {
			return &tableFile{&blobReadFile{File: t.withColdReads(f, path)}, &t.store.BitRot, path}, nil
		}
		f.Close() // it was only read
	}
	if !pebble.IsCorruptionError(err) && !errors.Is(err, fs.ErrNotExist) {
		t.store.BitRot.noteReadError(path, err)
		return nil, err
	}
	t.store.BitRot.reportDamage(filepath.Base(path), err.Error())
	return nil, fmt.Errorf("%w: %s: %s", ErrCorrupt, path, err.Error()) // Pebble must not recognize the cause
}

func (e *engine) checkBlobFooter(f vfs.File) error {
	content, err := e.keyring.Decrypt(f)
	if err != nil {
		return err
	}
	_, err = newBlobReader(context.Background(), content)
	return err
}

// checkBlobsExist returns ErrCorrupt if a blob file was missing when the database was opened. Pebble checks that only for tables, and would
// panic at the first read, without calling openBlob.
func (e *engine) checkBlobsExist() error {
	before, err := e.blobFiles()
	if err != nil {
		return err
	}
	missing := slices.DeleteFunc(before, func(f blobFile) bool {
		_, err := e.disk.Stat(filepath.Join(e.cfg.Dir, f.name))
		return !errors.Is(err, fs.ErrNotExist)
	})
	live, err := e.blobFiles() // a compaction may have removed a file meanwhile
	for _, f := range missing {
		if slices.Contains(live, f) {
			return fmt.Errorf("%w in %s: %s is missing", ErrCorrupt, e.cfg.Dir, f.name)
		}
	}
	return err
}

// pebbleWriteBytes is the least that Pebble writes at once, except at the end of a file.
const pebbleWriteBytes = 4 << 10

// blobWriteFile is a blob file that is being written.
//
// After a failed write it deletes itself. Pebble would leave it until the next start, so that each failed compaction would make a full
// disk fuller. If the last write or a sync fails, Pebble would panic, so that ends the store instead, as in walFS.
type blobWriteFile struct {
	vfs.File
	// checked is the same file, but may refuse writes to leave space for the log.
	checked vfs.File
	engine  *engine
	path    string
	failed  bool
}

func (f *blobWriteFile) Write(b []byte) (int, error) {
	if len(b) < pebbleWriteBytes {
		_, err := f.File.Write(b)
		return len(b), f.mustSucceed(err)
	}
	n, err := f.checked.Write(b)
	f.failed = f.failed || err != nil
	return n, err
}

func (f *blobWriteFile) Sync() error     { return f.mustSucceed(f.File.Sync()) }
func (f *blobWriteFile) SyncData() error { return f.mustSucceed(f.File.SyncData()) }

func (f *blobWriteFile) SyncTo(length int64) (bool, error) {
	full, err := f.File.SyncTo(length)
	return full, f.mustSucceed(err)
}

func (f *blobWriteFile) Close() error {
	if f.failed {
		return errors.Join(f.File.Close(), f.engine.disk.Remove(f.path))
	}
	return f.mustSucceed(f.File.Close())
}

func (f *blobWriteFile) mustSucceed(err error) error {
	if err != nil && !f.failed { // Pebble knows of a failed write, and after another error it would not close the file
		f.engine.diskFailed(fmt.Errorf("blob file: %w", err))
	}
	return nil
}

// joinHuge writes a huge record whose version is stored already, as after a retry. A Merge would put it into a table.
// REQUIRES: the latch of the key is held, and the commit has no other record.
func (s *Store) joinHuge(c *Commit, key, encoded []byte) error {
	stored, err := s.get(key)
	if err == nil {
		stored, err = record.Join(stored, encoded)
	}
	if err != nil { // a merge needs no read
		return c.batch.Merge(key, encoded, nil)
	}
	return c.batch.Set(key, stored, nil)
}
