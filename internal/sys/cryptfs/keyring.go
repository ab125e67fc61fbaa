// Package cryptfs encrypts the files of a Pebble database. It hides their content, and leaves it to Pebble's checksums to find changes.
// DESIGN.md has the formats.
package cryptfs

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// ErrKeyNeeded: the directory is encrypted, and none of the given master keys opens it. It is not damaged.
var ErrKeyNeeded = errors.New("the data directory is encrypted")

// keyFiles are the two copies of the store keys, in the order in which they are read. They are written in the reverse order.
var keyFiles = []string{"KEYS", "KEYS-COPY"}

// guardName is an empty file in each encrypted directory. Pebble refuses a directory with a malformed marker before it changes anything.
// So a program that lacks this package stops there, and does not take the encrypted files for damaged ones.
const guardName = "marker.encrypted-so-it-needs-a-newer-release"

// IsKeyFile reports whether a file is one that holds the store keys.
func IsKeyFile(name string) bool { return strings.HasPrefix(name, keyFiles[0]) }

// Keyring has the store keys of one directory. It is safe for concurrent use. A nil keyring is that of a directory that is not encrypted.
//
// Invariants:
//  1. A store key is in both key files, synced, before a file is encrypted with it.
//  2. No store key is ever removed.
type Keyring struct {
	disk vfs.FS
	dir  string
	keys atomic.Pointer[storeKeys]
	// saving is held while the key files are written.
	saving sync.Mutex
}

// Open returns the keyring of a directory, and creates it if there are master keys. Without them, it returns nil for a directory that is not
// encrypted. An error is ErrKeyNeeded, pebbledir.ErrDamaged or the file system's. The first two leave the directory unchanged.
// REQUIRES: the caller holds Pebble's lock of the directory.
func Open(disk vfs.FS, dir string, masters masterkey.Keys) (*Keyring, error) {
	keys, err := load(disk, dir, masters)
	if err != nil || len(masters) == 0 {
		return nil, err
	}
	k := &Keyring{disk: disk, dir: dir}
	if keys == nil {
		keys = seal(masters[0], []storeKey{newStoreKey()})
	}
	k.keys.Store(keys)
	if k.isGuarded() && k.isSaved(keyFiles[0], keys) {
		return k, nil
	}
	if err := k.save(keys); err != nil {
		return nil, err
	}
	if err := k.guard(); err != nil {
		return nil, fmt.Errorf("mark %s as encrypted: %w", dir, err)
	}
	return k, nil
}

func (k *Keyring) guard() error {
	if k.isGuarded() {
		return nil
	}
	f, err := k.disk.Create(filepath.Join(k.dir, guardName), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), pebbledir.SyncDir(k.disk, k.dir))
}

// Check returns ErrKeyNeeded if Open would. It changes nothing, and the directory may be in use.
func Check(disk vfs.FS, dir string, masters masterkey.Keys) error {
	if _, err := load(disk, dir, masters); errors.Is(err, ErrKeyNeeded) {
		return err
	}
	return nil
}

// NeededKey returns the ID of the master key that a directory needs, or "" if it is not encrypted or does not say.
func NeededKey(disk vfs.FS, dir string) string {
	for _, name := range keyFiles {
		file, _ := pebbledir.ReadFile(disk, filepath.Join(dir, name), maxKeyFileBytes) // without it, the other one may say
		if _, needed := unseal(file, nil); needed != "" {
			return needed
		}
	}
	return ""
}

func (k *Keyring) isGuarded() bool {
	_, err := k.disk.Stat(filepath.Join(k.dir, guardName))
	return err == nil
}

// load returns the store keys from the first key file that a master key opens, or nil if the directory is not encrypted.
func load(disk vfs.FS, dir string, masters masterkey.Keys) (*storeKeys, error) {
	_, err := disk.Stat(filepath.Join(dir, guardName))
	encrypted := err == nil
	var needed string
	var unreadable error
	for _, name := range keyFiles {
		file, err := pebbledir.ReadFile(disk, filepath.Join(dir, name), maxKeyFileBytes)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			unreadable = err
			continue
		}
		encrypted = true
		keys, master := unseal(file, masters)
		if keys != nil {
			return keys, nil
		}
		if needed == "" {
			needed = master
		}
	}
	switch {
	case needed != "" && len(masters) == 0:
		return nil, fmt.Errorf("%w: %s needs key %s: set encryption.key_file or encryption.key_command", ErrKeyNeeded, dir, needed)
	case needed != "":
		return nil, fmt.Errorf("%w: %s needs key %s, and the key's source has only %s: add the missing key to it",
			ErrKeyNeeded, dir, needed, strings.Join(masters.IDs(), ", "))
	case unreadable != nil:
		return nil, unreadable
	case !encrypted:
		return nil, nil
	case len(masters) == 0:
		return nil, fmt.Errorf("%w: %s needs a key: set encryption.key_file or encryption.key_command", ErrKeyNeeded, dir)
	}
	return nil, fmt.Errorf("%w: both %s are missing or damaged, so no file can be decrypted", pebbledir.ErrDamaged, strings.Join(keyFiles, " and "))
}

func (k *Keyring) isSaved(name string, keys *storeKeys) bool {
	found, err := pebbledir.ReadFile(k.disk, filepath.Join(k.dir, name), maxKeyFileBytes)
	return err == nil && bytes.Equal(found, keys.file)
}

// save writes the key files that differ from some keys.
func (k *Keyring) save(keys *storeKeys) error {
	for _, name := range slices.Backward(keyFiles) {
		if k.isSaved(name, keys) {
			continue
		}
		if err := pebbledir.WriteFile(k.disk, k.dir, name, keys.file); err != nil {
			return err
		}
	}
	return nil
}

// Master returns the ID of the master key that the directory needs.
func (k *Keyring) Master() string { return k.keys.Load().master }

// Rotate encrypts the store keys with a master key, and begins a new store key for the files that are created from now on. After an error
// or a crash, the former master key or the new one opens the directory.
func (k *Keyring) Rotate(master masterkey.Key) error {
	k.saving.Lock()
	defer k.saving.Unlock()
	old := k.keys.Load().all
	if len(old) >= maxStoreKeys {
		return fmt.Errorf("the keys of %s have been rotated %d times, which is the limit: start the process with an empty data directory", k.dir, len(old))
	}
	next := seal(master, append(slices.Clone(old), newStoreKey()))
	if err := k.save(next); err != nil {
		return err
	}
	k.keys.Store(next)
	return nil
}

// FixKeyFiles writes a key file again that is missing or damaged, or that a failed rotation has left.
func (k *Keyring) FixKeyFiles() error {
	k.saving.Lock()
	defer k.saving.Unlock()
	return k.save(k.keys.Load())
}

func newStoreKey() (key storeKey) {
	rand.Read(key[:])
	return key
}
