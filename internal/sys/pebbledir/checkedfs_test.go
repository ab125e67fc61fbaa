package pebbledir

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type silent struct{ pebble.Logger }

func (silent) Infof(string, ...any) {}

func openWith(files, disk vfs.FS) (*pebble.DB, error) {
	if err := errors.Join(disk.MkdirAll("db", 0o755), RevealMissing(disk, "db")); err != nil {
		return nil, err
	}
	return pebble.Open("db", &pebble.Options{FS: files, FormatMajorVersion: pebble.FormatValueSeparation, Logger: silent{pebble.DefaultLogger}})
}

// blockedFlushes is a disk on which no table can be created while the channel is open.
type blockedFlushes struct {
	vfs.FS
	until *chan struct{}
}

func (b blockedFlushes) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if strings.HasSuffix(name, ".sst") && *b.until != nil {
		<-*b.until
	}
	return b.FS.Create(name, category)
}

const keys = 3

// killed returns the disk of a process that was killed with one key in a table, and one in each of two logs.
func killed(t *testing.T) *vfs.MemFS {
	disk := vfs.NewCrashableMem()
	var until chan struct{}
	db, err := openWith(WithChecksums(blockedFlushes{disk, &until}), disk)
	must(t, err)
	must(t, db.Set([]byte("0"), nil, pebble.Sync))
	must(t, db.Flush())
	until = make(chan struct{})
	must(t, db.Set([]byte("1"), nil, pebble.Sync))
	_, err = db.AsyncFlush()
	must(t, err)
	must(t, db.Set([]byte("2"), nil, pebble.Sync))
	left := clone(disk)
	close(until)
	must(t, db.Close())
	return left
}

func clone(disk *vfs.MemFS) *vfs.MemFS {
	return disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
}

func content(t *testing.T, disk vfs.FS, path string) []byte {
	f, err := disk.Open(path)
	must(t, err)
	defer f.Close()
	b, err := io.ReadAll(f)
	must(t, err)
	return b
}

// lost returns how many keys a database lacks without an error, after a file was replaced, or removed if b is nil.
func lost(t *testing.T, original *vfs.MemFS, checked bool, path string, b []byte) (n int) {
	disk := clone(original)
	must(t, disk.Remove(path))
	if b != nil {
		f, err := disk.Create(path, vfs.WriteCategoryUnspecified)
		must(t, err)
		_, err = f.Write(slices.Clone(b))
		must(t, errors.Join(err, f.Close()))
	}
	var files vfs.FS = disk
	if checked {
		files = WithChecksums(disk)
	}
	db, err := openWith(files, disk)
	if err != nil {
		if checked && !IsDamage(err) {
			t.Fatalf("%s: the error is not taken for damage: %v", path, err)
		}
		return 0
	}
	defer db.Close()
	for key := range keys {
		if _, closer, err := db.Get(fmt.Append(nil, key)); err == nil {
			closer.Close()
		} else {
			n++
		}
	}
	return n
}

func TestNoDamageLosesKeysUnnoticed(t *testing.T) {
	disk := killed(t)
	names, err := disk.List("db")
	must(t, err)
	unchecked := 0
	for _, name := range names {
		path := "db/" + name
		if !IsDatabaseFile(name) || strings.HasSuffix(name, ".sst") || strings.HasPrefix(name, "marker.") {
			continue
		}
		whole := content(t, disk, path)
		variants := [][]byte{nil}
		for at := 0; at < len(whole); at += 1 + len(whole)/32 {
			flipped := slices.Clone(whole)
			flipped[len(whole)-1-at] ^= 1 << (at % 8)
			variants = append(variants, flipped, whole[:at])
		}
		for _, b := range variants {
			if n := lost(t, disk, true, path, b); n > 0 {
				t.Fatalf("%s with %x: %d keys are lost", path, b, n)
			}
			if strings.HasSuffix(name, ".log") {
				unchecked += lost(t, disk, false, path, b)
			}
		}
	}
	if unchecked == 0 {
		t.Error("Pebble loses no key without the checksums either, so the test shows nothing")
	}
}

// A release without checksums may use the directory in between, and removes files whose checksums stay.
func TestChecksumsOfObsoleteFilesAreIgnored(t *testing.T) {
	disk := killed(t)
	for _, files := range []vfs.FS{disk, disk, WithChecksums(disk), WithChecksums(disk)} {
		db, err := openWith(files, disk)
		must(t, err)
		must(t, db.Close())
	}
	names, err := disk.List("db")
	must(t, err)
	for _, name := range names {
		if sum, _ := readChecksum(disk, "db/"+name); sum != nil && !slices.Contains(names, sum.name) {
			t.Errorf("the checksum of %s stays", sum.name)
		}
	}
}
