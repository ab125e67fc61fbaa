package raftgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/cryptfs"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// openOrReplaceStore opens the store of a server. A damaged one must not vote again: it could help to elect a leader that lacks agreed
// changes. If there are other servers, it is set aside, and the server learns everything from them, as after the loss of its disk.
func openOrReplaceStore(cfg Config) (*store, error) {
	s, damage := openStore(cfg.FS, cfg.Dir, cfg.MasterKeys, cfg.Logger, cfg.Fatal)
	if !errors.Is(damage, errDamaged) {
		return s, damage
	}
	if len(cfg.Servers) == 1 && !cfg.Join {
		return nil, fmt.Errorf("%w: there is no other server to learn them from: run kvctl recover, or restore the whole directory from a copy made since the last change; an empty directory would found a new cluster", damage)
	}
	path, err := setAside(cfg.FS, cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("%w, and the store cannot be set aside (%w): start this server with an empty directory", damage, err)
	}
	cfg.Logger.Error("the Raft store is damaged and was set aside: this orchestrator learns everything from the others, and votes again once a majority of them is running; check the disk, then delete the directory that was set aside",
		"reason", damage, "set_aside", path)
	return openStore(cfg.FS, cfg.Dir, cfg.MasterKeys, cfg.Logger, cfg.Fatal)
}

func setAside(fsys vfs.FS, dir string) (path string, _ error) {
	lock, err := lockStore(fsys, dir)
	if err != nil {
		return "", err
	}
	ofStore := func(name string) bool {
		return pebbledir.IsDatabaseFile(name) || cryptfs.IsKeyFile(name) || name == markerName
	}
	path, err = pebbledir.SetAside(fsys, dir, time.Now().UTC().Format("20060102T150405.000Z"), ofStore)
	return path, errors.Join(err, lock.Close())
}

// lockStore creates the directory if it is missing, and takes Pebble's lock of it.
func lockStore(fsys vfs.FS, dir string) (*pebble.Lock, error) {
	if err := pebbledir.MakeDir(fsys, dir); err != nil {
		return nil, openError(dir, err)
	}
	lock, err := pebble.LockDirectory(dir, fsys)
	if err != nil {
		return nil, openError(dir, err)
	}
	return lock, nil
}

// openStore opens or creates the store in dir. Failures that leave it unknown
// what is on disk go to fatal.
func openStore(disk vfs.FS, dir string, masters masterkey.Keys, logger *slog.Logger, fatal func(error)) (*store, error) {
	failed := func(err error) { fatal(diskError(dir, err)) }
	// Pebble may crash over a full disk before it says so.
	fsys := vfs.OnDiskFull(disk, func() { failed(syscall.ENOSPC) })
	lock, err := lockStore(fsys, dir)
	if err != nil {
		return nil, err
	}
	s := &store{dir: dir, fatal: failed, lock: lock, committing: make(chan struct{}, 1), saving: make(chan struct{}, 1)}
	s.committing <- struct{}{}
	s.saving <- struct{}{}
	if err := s.openKeyring(disk, masters, logger); err != nil {
		return nil, errors.Join(openError(dir, err), lock.Close())
	}
	if err := s.openPebble(fsys, logger); err != nil {
		return nil, errors.Join(openError(dir, err), lock.Close())
	}
	if err := s.load(fsys); err != nil {
		return nil, errors.Join(openError(dir, err), s.close())
	}
	s.loaded.Store(true)
	return s, nil
}

// openKeyring gets the keys of the directory. The store is small, so it also encrypts each table that does not have the current key.
func (s *store) openKeyring(disk vfs.FS, masters masterkey.Keys, logger *slog.Logger) (err error) {
	if err := pebbledir.CheckNotMoving(disk, s.dir); err != nil {
		return err
	}
	if s.keyring, err = cryptfs.Open(disk, s.dir, masters); err != nil {
		return err
	}
	if err := s.keyring.CopyStaleTables(); err != nil {
		logger.Warn("cannot encrypt a table with the current key", "dir", s.dir, "err", err)
	}
	return nil
}

// Keyring returns the keys of the store's directory, or nil if it is not encrypted.
func (r *Raft) Keyring() *cryptfs.Keyring { return r.store.keyring }

// openPebble opens the database, and creates it first where there is none. A
// write-ahead log that was begun below the newest format says nothing about how
// far it was synced, so that damage in its middle looks like its end. Such a log
// is written by the first opening only, hence a second one before anything is
// stored.
func (s *store) openPebble(fsys vfs.FS, logger *slog.Logger) error {
	files := s.keyring.Wrap(pebbledir.WithChecksums(fsys))
	found, err := pebble.Peek(s.dir, files)
	if err != nil {
		return err
	}
	if found.FormatMajorVersion > pebbleFormat {
		return fmt.Errorf("it was written by a newer release (files of format %d, this release reads up to %d)", found.FormatMajorVersion, pebbleFormat)
	}
	_, err = fsys.Stat(filepath.Join(s.dir, markerName))
	opts := &pebble.Options{
		FS:                 files,
		Lock:               s.lock,
		FormatMajorVersion: pebbleFormat,
		MaxOpenFiles:       100,
		ErrorIfNotExists:   !errors.Is(err, fs.ErrNotExist), // the sync marker is created after the database
		Logger:             pebbleLogger{s.dir, logger, s.fatal},
		EventListener:      &pebble.EventListener{DataCorruption: s.foundDamage},
	}
	if err := pebbledir.RevealMissing(fsys, s.dir); err != nil {
		return err
	}
	if !found.Exists || found.FormatMajorVersion < pebbleFormat {
		db, err := pebble.Open(s.dir, opts)
		if err != nil {
			return err
		}
		if err := db.Close(); err != nil {
			return err
		}
	}
	if s.db, err = pebble.Open(s.dir, opts); err != nil {
		return err
	}
	if err := s.keyring.RemoveStaleManifest(files); err != nil {
		logger.Warn("cannot remove the previous manifest, which is not encrypted with the current key", "dir", s.dir, "err", err)
	}
	return nil
}

// foundDamage ends a server that is running, so that its next start replaces the store. During a start, load meets the same damage.
func (s *store) foundDamage(info pebble.DataCorruptionInfo) {
	if s.loaded.Load() {
		s.fatal(errors.New(info.String()))
	}
}

func openError(dir string, err error) error {
	switch {
	case errors.Is(err, syscall.EAGAIN) || strings.Contains(err.Error(), "lock held by current process"):
		return fmt.Errorf("consensus: store in %s is in use by another process: %w", dir, err)
	case pebbledir.IsDamage(err):
		return fmt.Errorf("consensus: store in %s: %w: %w", dir, errDamaged, err)
	}
	return fmt.Errorf("consensus: store in %s: %w", dir, err)
}

// load checks the store's format and its sync marker, and finds the ends of the log.
func (s *store) load(fsys vfs.FS) error {
	if err := s.readAll(); err != nil {
		return err
	}
	format, err := s.get([]byte{prefixFormat})
	fresh := errors.Is(err, pebble.ErrNotFound)
	switch {
	case fresh:
		if err := s.checkUnused(); err != nil {
			return err
		}
	case err != nil:
		return err
	case len(format) != 1 || format[0] == 0:
		return errMalformed
	case format[0] > storeFormat:
		return fmt.Errorf("it was written by a newer release (format %d, this release reads up to %d)", format[0], storeFormat)
	}
	if err := s.checkTail(fsys, fresh); err != nil {
		return err
	}
	if fresh {
		if err := s.put([]byte{prefixFormat}, []byte{storeFormat}); err != nil {
			return err
		}
	}
	if s.mu.first, s.mu.last, err = s.logEnds(); err != nil {
		return err
	}
	ids, err := s.snapshotIDs()
	if len(ids) > 0 {
		s.mu.base = ids[0].index
	}
	return err
}

// readAll reads the whole database, which is small, so that damage is found before the server votes.
func (s *store) readAll() error {
	it, err := s.db.NewIter(nil)
	if err != nil {
		return err
	}
	for valid := it.First(); valid && err == nil; valid = it.Next() {
		_, err = it.ValueAndErr()
	}
	if err = errors.Join(err, it.Close()); errors.Is(err, syscall.EIO) {
		return fmt.Errorf("%w: %w", errDamaged, err)
	}
	return err
}

// checkUnused tells whether an empty database is about to become a store of ours.
func (s *store) checkUnused() error {
	it, err := s.db.NewIter(nil)
	if err != nil {
		return err
	}
	used := it.First()
	if err := it.Close(); err != nil {
		return err
	}
	if used {
		return errors.New("the directory holds a database of another kind")
	}
	return nil
}

// checkTail compares the database with the sync marker. A fresh one gets its sync marker before
// anything is written, so that only a sync marker of 0, or none, can go with an empty one.
func (s *store) checkTail(fsys vfs.FS, fresh bool) error {
	commits, err := s.commits()
	if err != nil {
		return err
	}
	var found bool
	if s.marker, found, err = openMarker(fsys, s.dir); err != nil {
		return err
	}
	switch {
	case fresh && !found:
		return s.marker.write(0)
	case !found:
		return fmt.Errorf("%w: the file %s is missing or damaged, so nothing vouches for the write-ahead log", errDamaged, markerName)
	case commits < s.marker.commits:
		return fmt.Errorf("%w: the write-ahead log ends at commit %d, but commit %d had been synced", errDamaged, commits, s.marker.commits)
	case commits > s.marker.commits:
		return s.marker.write(commits)
	}
	return nil
}
