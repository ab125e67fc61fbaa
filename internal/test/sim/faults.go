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
	f, err := disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return "", err
	}
	w.process(name).trouble.rotten.Store(true)
	at, bit := rng.Int64N(size), rng.IntN(8)
	b := make([]byte, 1)
	_, err = f.ReadAt(b, at)
	if err == nil {
		b[0] ^= 1 << bit
		_, err = f.WriteAt(b, at)
	}
	return fmt.Sprintf("bit %d of byte %d of %d of %s", bit, at, size, path), errors.Join(err, f.Sync(), f.Close())
}

// LoseTail removes or zeroes at least half of the newest write-ahead log of a stopped node, and returns how much is left.
// The node may not notice the loss of its last second.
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
	f, err := disk.Open(path)
	if err != nil {
		return "", err
	}
	b, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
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
	out, err := disk.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return "", err
	}
	_, err = out.Write(rest)
	return fmt.Sprintf("%s %s after byte %d of %d", path, how, keep, len(b)), errors.Join(err, out.Sync(), out.Close())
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
