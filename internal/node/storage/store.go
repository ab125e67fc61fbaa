// Package storage keeps records, hints and a node's own metadata in one Pebble database, with group commit. It is the only place that
// implements last write wins (the join of records) on disk: every record enters through Store.Apply or an Ingest, and none is overwritten in
// another way. It also maintains the Merkle trees. It knows nothing of nodes, quorums or the network.
package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sync/semaphore"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/sys/background"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// Errors of this package. Others come from Pebble and the file system.
var (
	// ErrInUse: another process has the data directory open.
	ErrInUse = errors.New("data directory is in use by another process")
	// ErrNotOurs: the directory holds something else.
	ErrNotOurs = errors.New("not a Kvasir node's data directory")
	// ErrNewerFormat: the directory was written by newer software.
	ErrNewerFormat = errors.New("on-disk format is newer than this software")
	// ErrCorrupt: bytes on disk are not what was written.
	ErrCorrupt = errors.New("corrupt data")
	// ErrDiskFull: writes are refused because the disk is nearly full.
	ErrDiskFull = errors.New("disk is nearly full: delete records or namespaces, free space, or add nodes")
	// ErrNoRoom is ErrDiskFull for tombstones, too.
	ErrNoRoom = fmt.Errorf("%w; at present there is no space for deletes either", ErrDiskFull)
	// ErrNotFound: there is no such entry.
	ErrNotFound = errors.New("not found")
)

// Config says where and how a store is kept. Fields without a remark are required.
type Config struct {
	// FS is the file system; vfs.Default in production.
	FS  vfs.FS
	Dir string
	// MasterKeys encrypt the directory. Without any, it is not encrypted.
	MasterKeys masterkey.Keys
	// MemoryBytes is how much memory the process may use, with its page cache. 0: not known.
	MemoryBytes uint64
	// ProbeDirectReads returns an error if direct reads must not even be tried. It is called at most once. May be nil.
	ProbeDirectReads func() error
	// CacheBytes is the size of the block cache, without memtables. Default 64 MiB.
	CacheBytes int64
	// RecordCacheBytes is the size of the cache of records that are read often or were written
	// lately, and of the headers of others. 0: none.
	RecordCacheBytes int64
	// MemTableBytes is the size of one memtable. Default 32 MiB.
	MemTableBytes uint64
	// MinBlobBytes is the size from which records are kept in blob files. Default, and at most: 2 MiB.
	MinBlobBytes int
	// VersionCacheEntries bounds the cache of versions. Default 131072.
	VersionCacheEntries int
	// TreeLeaves bounds the leaves of all Merkle trees, each of about 100 bytes for 128
	// records. Beyond it, trees that were not used lately are dropped, and rebuilt when they are
	// needed. Default 1 Mi.
	TreeLeaves int64
	// MarkInterval is how often the sync marker of the write-ahead log is written while
	// there are commits. The loss of commits younger than this can go unnoticed
	// after a power failure. Default 50 ms.
	MarkInterval time.Duration
	// MinFreeBytes is the free space below which records are refused. 0: a
	// twentieth of the disk, at most 1 GiB. A file BALLAST takes more, the space of four memtables,
	// at most a 16th of the disk. It is deleted when space runs out all the same.
	MinFreeBytes uint64
	// RetryDelay is how long flushes and compactions back off after one that has failed. Default 1 s.
	RetryDelay time.Duration
	Logger     *slog.Logger
	// Background counts flushes, compactions and long scans. May be nil.
	Background *background.Tasks
	// Fatal is called when the disk fails in a way the store cannot survive. It must
	// not return in production.
	Fatal func(error)
}

func (c *Config) setDefaults() {
	c.CacheBytes = cmp.Or(c.CacheBytes, 64<<20)
	c.MemTableBytes = cmp.Or(c.MemTableBytes, 32<<20)
	c.VersionCacheEntries = cmp.Or(c.VersionCacheEntries, 128<<10)
	c.TreeLeaves = cmp.Or(c.TreeLeaves, 1<<20)
	c.MarkInterval = cmp.Or(c.MarkInterval, 50*time.Millisecond)
	c.RetryDelay = cmp.Or(c.RetryDelay, time.Second)
}

// Store is an open data directory. Its own methods read and write records, and what the node must
// remember. It is safe for concurrent use.
type Store struct {
	engine
	// Disk refuses writes while there is too little space, and tells how long the disk takes.
	Disk Disk
	// Hints are records kept for replicas that could not be reached, Dirty the vnodes that repair has to
	// compare because hints for them were lost.
	Hints Hints
	Dirty DirtyVnodes
	// Trees are the Merkle trees by which repair compares replicas.
	Trees MerkleTrees
	// Sizes counts what the namespaces with a size limit have.
	Sizes LiveSizes
	// Census counts the keys of the namespaces that are one partition.
	Census Censuses
	// GC keeps the promises and GC certificates under which dead records are removed.
	GC GC
	// Pending lists the keys whose last writes may not be complete.
	Pending PendingKeys
	// Logs are the logs of changes that watches read.
	Logs Logs
	// BitRot finds damaged bytes and cuts them out. Quarantines are the ranges of keys that are refused
	// to readers meanwhile.
	BitRot      BitRot
	Quarantines Quarantines

	latches                     *latches
	flushPacer, compactionPacer outputPacer
	// longWrites counts writes to keys that are too long to be cached.
	longWrites atomic.Uint64
	// reads counts those of one key.
	reads struct{ cached, stored atomic.Uint64 }
	// writes counts the records that Apply was given.
	writes atomic.Uint64
	// scans bounds how many vnodes are being scanned, see Config.scanLimit.
	scans   *semaphore.Weighted
	ingests atomic.Uint64 // files that were begun
	// removed and skipped: see Removals.
	removed, skipped atomic.Uint64
}

// Open opens a data directory, making it when it is missing or empty. Errors are
// ErrInUse, ErrNotOurs, ErrNewerFormat, ErrCorrupt, cryptfs.ErrKeyNeeded, or the file system's; each
// names the path.
func Open(cfg Config) (*Store, error) {
	if err := pebbledir.MakeDir(cfg.FS, cfg.Dir); err != nil {
		return nil, fmt.Errorf("make data directory %s: %w", cfg.Dir, err)
	}
	lock, err := pebble.LockDirectory(cfg.Dir, cfg.FS)
	switch {
	case errors.Is(err, fs.ErrPermission):
		return nil, fmt.Errorf("lock data directory %s: %w", cfg.Dir, err)
	case err != nil:
		return nil, fmt.Errorf("%w: %s (%w)", ErrInUse, cfg.Dir, err)
	}
	s := newStore(cfg)
	s.lock = lock
	if err := s.load(); err != nil {
		if s.stop(); s.db != nil {
			err = errors.Join(err, s.closeDB())
		}
		if s.marker != nil {
			err = errors.Join(err, s.marker.file.Close())
		}
		return nil, errors.Join(err, lock.Close())
	}
	s.checkOpenFiles(openFileLimit())
	s.Disk.Check()
	if s.Disk.RefusesRecords() != "" {
		s.Disk.deleted.noteAll() // what was deleted before is not known
	}
	s.workers.Go(s.runMarkerWriter)
	s.workers.Go(s.Disk.reclaim)
	s.workers.Go(s.Disk.watchShape)
	s.workers.Go(s.growBlockCache)
	return s, nil
}

// newStore connects the parts of a store.
func newStore(cfg Config) *Store {
	cfg.setDefaults()
	s := &Store{
		latches: newLatches(cfg.VersionCacheEntries, cfg.RecordCacheBytes),
		scans:   semaphore.NewWeighted(cfg.scanLimit()),
	}
	s.latches.background = cfg.Background
	e := &s.engine
	e.cfg, e.disk = cfg, cfg.FS
	files := vfs.OnDiskFull(cfg.FS, s.Disk.onDiskFull)
	if !mutant.On("synced-bytes-unchecked") && !mutant.On("lost-tail-unnoticed") {
		files = pebbledir.WithChecksums(files)
	}
	e.cfg.FS = tableFS{walFS{files, e}, s}
	e.closing, e.stop = context.WithCancel(context.Background())
	e.compacting, e.dbClosing = newChanMutex(), make(chan struct{})
	e.inputBuffers = newInputBuffers()
	e.toMark = make(chan struct{}, 1)
	e.inflight.commits = map[*Commit]time.Time{}

	e.failureLog.Interval = time.Minute

	s.Disk.engine = e
	s.Disk.pacer.changed = make(chan struct{}, 1)
	s.Disk.deleted.wake = make(chan struct{}, 1)
	s.Disk.deleted.mu.ranges = map[keyRange]struct{}{}
	s.Dirty.engine, s.Dirty.writing = e, newChanMutex()
	s.Dirty.mu.marks = map[Place]*dirtyMark{}
	s.Hints.engine, s.Hints.dirty, s.Hints.deleted = e, &s.Dirty, &s.Disk.deleted
	s.Trees.engine, s.Trees.byPlace = e, map[Place]*merkleTree{}
	s.GC.engine, s.GC.trees, s.GC.writing = e, &s.Trees, newChanMutex()
	s.GC.applies.waiting = newChanMutex()
	s.GC.applies.current.Store(newCohort())
	s.Sizes.store, s.Trees.sizes = s, &s.Sizes
	s.Census.store, s.Census.wake = s, make(chan struct{}, 1)
	s.Census.places.Store(&map[Place]*placeCensus{})
	s.Logs.store, s.Logs.writing = s, newChanMutex()
	s.Quarantines.engine, s.Pending.engine = e, e
	r := &s.BitRot
	r.engine, r.latches, r.trees, r.gc, r.quarantines = e, s.latches, &s.Trees, &s.GC, &s.Quarantines
	r.census = &s.Census
	r.logs, e.readFailed = &s.Logs, r.reportBlobDamage
	r.damaged, r.attention = make(chan struct{}), make(chan struct{}, 1)
	r.checking = newChanMutex()
	r.suspects.tables, r.suspects.unreadable = map[string]string{}, map[string]unreadable{}
	return s
}

// load opens the database, and reads into memory what the parts keep there.
func (s *Store) load() error {
	if err := pebbledir.CheckNotMoving(s.disk, s.cfg.Dir); err != nil {
		return s.openError(err)
	}
	format, err := s.checkFormat()
	if err != nil {
		return err
	}
	if err := s.openKeyring(); err != nil {
		return err
	}
	if err := pebbledir.RevealMissing(s.disk, s.cfg.Dir); err != nil {
		return s.openError(err)
	}
	fresh := format == 0
	if !fresh && format < formatBlobs { // first, since Pebble flushes its log when it is opened
		if err := writeFormat(s.disk, s.cfg.Dir, formatBlobs); err != nil {
			return err
		}
	}
	if fresh {
		// A new store's first log has no sync offsets, and so cannot tell a flipped
		// byte from its end. The second open starts a log that can.
		if err := s.openPebble(mayCreate); err != nil {
			return err
		}
		err := s.db.Close()
		s.db = nil
		if err != nil {
			return fmt.Errorf("create store in %s: %w", s.cfg.Dir, err)
		}
	}
	if err := s.openPebble(mustExist); err != nil {
		return err
	}
	s.opened.Store(true)
	if err := s.keyring.RemoveStaleManifest(s.cfg.FS); err != nil {
		s.cfg.Logger.Warn("cannot remove the previous manifest, which is not encrypted with the current key", "dir", s.cfg.Dir, "err", err)
	}
	if err := s.checkBlobsExist(); err != nil {
		return err
	}
	var markErr error
	if s.marker, markErr = openMarker(s.cfg.FS, s.cfg.Dir); markErr != nil && !errors.Is(markErr, errNoMarker) {
		return markErr
	}
	if err := s.checkTail(fresh, markErr); err != nil {
		return err
	}
	if fresh {
		if err := writeFormat(s.disk, s.cfg.Dir, formatBlobs); err != nil {
			return err
		}
	}
	newest := s.Reserved()
	if s.lostTail != "" {
		newest = hlc.Max // nothing vouches for the reservation
	}
	if !mutant.On("latest-after-restart") {
		s.latches.raise(newest)
	}
	err = errors.Join(s.dropIngests(), s.Hints.load(), s.Dirty.load(), s.GC.load(), s.Logs.load(), s.Quarantines.load(), s.Pending.load(), s.loadRangeTombstones())
	if len(s.Quarantines.List()) > 0 {
		chans.Signal(s.BitRot.attention)
	}
	return err
}

// Meta returns what SetMeta stored under a name. Errors are ErrNotFound,
// ErrCorrupt or Pebble's.
func (s *Store) Meta(name string) ([]byte, error) { return s.get(metaKey(name)) }

// Metrics returns Pebble's own figures.
func (s *Store) Metrics() *pebble.Metrics {
	m := s.db.Metrics()
	m.BlobFiles.Local.LiveSize = m.BlobFiles.LiveSize // Pebble begins this part of DiskSpaceUsage at 0 at every start
	return m
}

// Close waits for commits to reach the disk and closes the directory.
// REQUIRES: no other call is running or follows.
func (s *Store) Close() error {
	s.BitRot.checking.Lock()
	s.stop()
	s.BitRot.checking.Unlock()
	s.workers.Wait()
	// Unsynced entries, such as deleted hints, become durable with this one.
	err := s.commit(func() error { return s.db.LogData(nil, pebble.Sync) })
	return errors.Join(err, s.writeMarker(), s.closeDB(), s.cold.close(), s.marker.file.Close(), s.lock.Close())
}
