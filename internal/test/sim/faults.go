package sim

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
)

// Pause does to a process what others notice of SIGSTOP: it sends and receives nothing, and its connections stay open.
// Its timers continue, because a process in a bubble cannot be stopped. Config.SyncDelay can stop its disk.
func (w *World) Pause(name string) { w.Net.Freeze(w.process(name).host) }

// Resume undoes Pause.
func (w *World) Resume(name string) { w.Net.Thaw(w.process(name).host) }

// Partition cuts processes off from all others, in both directions. Clients still reach every process.
func (w *World) Partition(names []string) { w.acrossBorder(names, w.Net.Cut) }

// Join undoes Partition.
func (w *World) Join(names []string) { w.acrossBorder(names, w.Net.Heal) }

func (w *World) acrossBorder(names []string, f func(from, to string)) {
	for _, name := range names {
		inside := w.process(name)
		for _, o := range w.processes {
			if !slices.Contains(names, o.name) {
				f(inside.host, o.host)
				f(o.host, inside.host)
			}
		}
	}
}

var errNothing = errors.New("nothing to damage")

// FlipBit flips a bit in a table or blob file on a node's disk, and returns where. The node may be running, and keeps what it has in
// memory.
func (w *World) FlipBit(name string, rng *rand.Rand) (string, error) {
	disk := w.process(name).disk
	path, size, err := chooseFile(disk, rng, ".sst", ".blob")
	if err != nil {
		return "", err
	}
	w.process(name).trouble.rotten.Store(true)
	at, bit := rng.Int64N(size), rng.IntN(8)
	return fmt.Sprintf("bit %d of byte %d of %d of %s", bit, at, size, path), flip(disk, path, at, bit)
}

func flip(disk vfs.FS, path string, at int64, bit int) error {
	f, err := disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	b := make([]byte, 1)
	_, err = f.ReadAt(b, at)
	if err == nil {
		b[0] ^= 1 << bit
		_, err = f.WriteAt(b, at)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// BreakSectors makes all reads of a table or blob file on a node's disk fail, and returns its path.
func (w *World) BreakSectors(name string, rng *rand.Rand) (string, error) {
	p := w.process(name)
	path, _, err := chooseFile(p.disk, rng, ".sst", ".blob")
	if err == nil {
		w.BreakFile(name, path)
	}
	return path, err
}

// BreakFile makes all reads of a file fail.
func (w *World) BreakFile(name, path string) {
	w.process(name).trouble.rotten.Store(true)
	w.process(name).trouble.unreadable.Store(&path)
}

// HasBrokenSectors reports whether the file of BreakSectors is still there.
func (w *World) HasBrokenSectors(name string) bool {
	return w.process(name).trouble.unreadable.Load() != nil
}

// Damage is a way in which a file can be damaged.
type Damage string

const (
	FlipAtStart  Damage = "a bit flipped at the start"
	FlipAtEnd    Damage = "a bit flipped near the end"
	FlipAnywhere Damage = "a bit flipped anywhere"
	CutEnd       Damage = "the last bytes cut off"
	CutAnywhere  Damage = "cut anywhere"
	Removed      Damage = "removed"
)

// Damages are all ways.
var Damages = []Damage{FlipAtStart, FlipAtEnd, FlipAnywhere, CutEnd, CutAnywhere, Removed}

// Files returns the paths of the files in the data directory of a process, sorted.
func (w *World) Files(name string) (paths []string) {
	disk := w.process(name).disk
	names, _ := disk.List("data") // a new disk has no such directory
	for _, n := range slices.Sorted(slices.Values(names)) {
		path := filepath.Join("data", n)
		if info, err := disk.Stat(path); err == nil && !info.IsDir() {
			paths = append(paths, path)
		}
	}
	return paths
}

// DamageFile damages a file of a stopped process. An empty file can only be removed, and otherwise stays as it is.
func (w *World) DamageFile(name, path string, how Damage, rng *rand.Rand) error {
	p := w.process(name)
	p.trouble.rotten.Store(true)
	if how == Removed {
		return errors.Join(p.disk.Remove(path), pebbledir.SyncDir(p.disk, "data"))
	}
	b, err := readFile(p.disk, path)
	if err != nil || len(b) == 0 {
		return err
	}
	nearEnd := len(b) - 1 - rng.IntN(min(len(b), 32))
	switch how {
	case FlipAtStart:
		return flip(p.disk, path, 0, rng.IntN(8))
	case FlipAtEnd:
		return flip(p.disk, path, int64(nearEnd), rng.IntN(8))
	case FlipAnywhere:
		return flip(p.disk, path, rng.Int64N(int64(len(b))), rng.IntN(8))
	case CutEnd:
		return replaceFile(p.disk, path, b[:nearEnd])
	}
	return replaceFile(p.disk, path, b[:rng.IntN(len(b))])
}

func readFile(disk vfs.FS, path string) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(f)
	return b, errors.Join(err, f.Close())
}

func replaceFile(disk vfs.FS, path string, content []byte) error {
	f, err := disk.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close(), pebbledir.SyncDir(disk, filepath.Dir(path)))
}

// LoseTail removes or zeroes at least half of the newest write-ahead log of a stopped node, and returns how much is left.
// After a power cut, the node may not notice the loss of its last moments.
func (w *World) LoseTail(name string, rng *rand.Rand) (string, error) {
	disk := w.process(name).disk
	names, err := disk.List("data")
	if err != nil {
		return "", err
	}
	newest := ""
	for _, n := range names {
		if strings.HasSuffix(n, ".log") && n > newest {
			newest = n
		}
	}
	if newest == "" {
		return "", errNothing
	}
	path := filepath.Join("data", newest)
	b, err := readFile(disk, path)
	if err != nil {
		return "", err
	}
	b = bytes.TrimRight(b, "\x00") // allocated ahead
	if len(b) == 0 {
		return "", errNothing
	}
	keep := rng.IntN(len(b)/2 + 1)
	how := "cut"
	rest := b[:keep]
	if rng.IntN(2) == 0 {
		how = "zeroed"
		clear(b[keep:])
		rest = b
	}
	return fmt.Sprintf("%s %s after byte %d of %d", path, how, keep, len(b)), replaceFile(disk, path, rest)
}

// chooseFile draws a file that has one of some extensions and is not empty.
func chooseFile(disk vfs.FS, rng *rand.Rand, extensions ...string) (path string, size int64, err error) {
	names, err := disk.List("data")
	if err != nil {
		return "", 0, err
	}
	slices.Sort(names)
	for _, i := range rng.Perm(len(names)) {
		path := filepath.Join("data", names[i])
		if !slices.Contains(extensions, filepath.Ext(path)) {
			continue
		}
		info, err := disk.Stat(path)
		if err != nil {
			return "", 0, err
		}
		if info.Size() > 0 {
			return path, info.Size(), nil
		}
	}
	return "", 0, errNothing
}
