package cryptfs

import (
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// A file is stale if it is plain, or encrypted with another store key than the current one.

// Usage has the sizes of a directory's files by their encryption.
type Usage struct {
	PlainBytes, OldBytes, CurrentBytes uint64
	// Of the stale bytes, LogBytes are in write-ahead logs and manifests, and AsideBytes in databases that were set aside.
	LogBytes, AsideBytes uint64
}

// Survey reads the header of each file in a directory, and in the databases that were set aside there. The keyring may be nil.
func Survey(disk vfs.FS, dir string, k *Keyring) (u Usage, _ error) {
	if k == nil {
		k = &Keyring{disk: disk}
		k.keys.Store(&storeKeys{})
	}
	err := k.addUsage(&u, dir, false)
	return u, err
}

func (k *Keyring) addUsage(u *Usage, dir string, aside bool) error {
	names, err := k.disk.List(dir)
	for _, name := range names {
		path := filepath.Join(dir, name)
		if strings.HasPrefix(name, pebbledir.AsidePrefix) {
			err = k.addUsage(u, path, true)
		} else if holdsData(name) {
			err = k.addFile(u, path, aside)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // files come and go
			return err
		}
		err = nil
	}
	return err
}

func (k *Keyring) addFile(u *Usage, path string, aside bool) error {
	h, info, err := k.inspect(path)
	if err != nil {
		return err
	}
	size := uint64(info.Size())
	switch {
	case k.isCurrent(h):
		u.CurrentBytes += size
		return nil
	case h.labelled:
		u.OldBytes += size
	default:
		u.PlainBytes += size
	}
	if aside {
		u.AsideBytes += size
	} else if isManifest(filepath.Base(path)) || strings.HasSuffix(path, ".log") {
		u.LogBytes += size
	}
	return nil
}

func (k *Keyring) isCurrent(h header) bool { return h.valid && h.key == k.keys.Load().current() }

// IsStale reports whether a file of the directory is stale. One that is gone is not.
func (k *Keyring) IsStale(name string) (bool, error) {
	h, _, err := k.inspect(filepath.Join(k.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && !k.isCurrent(h), err
}

// staleFiles returns the names of the stale files of a kind.
func (k *Keyring) staleFiles(ofKind func(name string) bool) (stale []string, _ error) {
	names, err := k.disk.List(k.dir)
	if err != nil {
		return nil, err
	}
	for _, name := range names {
		if !ofKind(name) {
			continue
		}
		isStale, err := k.IsStale(name)
		if err != nil {
			return nil, err
		}
		if isStale {
			stale = append(stale, name)
		}
	}
	return stale, nil
}

// RemoveStaleManifest removes the previous manifest if it is stale. Pebble keeps that one, and never reads it.
// REQUIRES: files is the file system of the database, which has just been opened.
func (k *Keyring) RemoveStaleManifest(files vfs.FS) error {
	if k == nil {
		return nil
	}
	stale, err := k.staleFiles(isManifest)
	if err != nil {
		return err
	}
	db, err := pebble.Peek(k.dir, files)
	if err != nil {
		return err
	}
	for _, name := range stale {
		if name == filepath.Base(db.ManifestFilename) {
			continue
		}
		if err := files.Remove(filepath.Join(k.dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// CopyStaleTables replaces each stale table by a copy under the current store key.
// REQUIRES: the database is not open.
func (k *Keyring) CopyStaleTables() error {
	if k == nil {
		return nil
	}
	stale, err := k.staleFiles(func(name string) bool { return strings.HasSuffix(name, ".sst") })
	if err != nil {
		return err
	}
	for _, name := range stale {
		if err := k.copyTable(name); err != nil {
			return err
		}
	}
	return nil
}

func (k *Keyring) copyTable(name string) error {
	from, err := k.Wrap(k.disk).Open(filepath.Join(k.dir, name))
	if err != nil {
		return err
	}
	defer from.Close()
	return pebbledir.ReplaceFile(k.disk, k.dir, name, func(to io.Writer) error {
		page, stream := k.keys.Load().newHeader()
		if _, err := to.Write(page); err != nil {
			return err
		}
		_, err := io.Copy(stream.Writer(to), from)
		return err
	})
}
