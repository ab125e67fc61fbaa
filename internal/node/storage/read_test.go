package storage

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// However many scans there are, they are in a bounded number of vnodes at a time, and all of
// them are answered.
func TestScansAreBounded(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	put(t, s, write("a", value(1, "x")))
	places := s.cfg.scanLimit()
	half := make([]uint32, places/2)
	for i := range half {
		half[i] = uint32(i)
	}
	all := append(half, half...)
	all = append(all, half...) // more than there are places: this one waits for all of them
	var inside, answered atomic.Int64
	var scans sync.WaitGroup
	for i := range 24 {
		vnodes := half
		if i%4 == 0 {
			vnodes = all
		}
		scans.Go(func() {
			err := s.Scan(1, vnodes, nil, nil, func(uint32, []byte, []byte) bool {
				weight := min(int64(len(vnodes)), places)
				if now := inside.Add(weight); now > places {
					t.Errorf("scans are in %d vnodes, want %d at most", now, places)
				}
				if s.scans.TryAcquire(places - weight + 1) {
					t.Error("there are more places than that")
				}
				inside.Add(-weight)
				return false
			})
			if err != nil {
				t.Error(err)
			}
			answered.Add(1)
		})
	}
	scans.Wait()
	if answered.Load() != 24 || !s.scans.TryAcquire(places) {
		t.Errorf("%d scans were answered, and places are still taken", answered.Load())
	}
}

// An iterator keeps its blocks in memory, beside the cache. One for each vnode would take 256 times the size of a value.
func TestScanOfLargeValuesKeepsFewBlocks(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	var vnodes []uint32
	var keys []string
	for i := range uint32(96) { // each vnode has a small value between two large ones
		w := write(fmt.Sprintf("%02d", i), value(1, strings.Repeat("x", []int{100 << 10, 1, 100 << 10}[i/32])))
		if w.Vnode = i % 32; i < 32 {
			vnodes = append(vnodes, i)
		}
		put(t, s, w)
		keys = append(keys, string(w.Key))
	}
	noError(t, s.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false)) // or the iterators of a compaction would count, too
	var visited []string
	err := s.Scan(1, vnodes, nil, nil, func(_ uint32, key, rec []byte) bool {
		// After the first large values all cursors are at small ones.
		if n, i := s.db.Metrics().TableIters, len(visited); (i == 0 || i == 64) && n > 8 {
			t.Errorf("at key %s, %d iterators are open", key, n)
		}
		visited = append(visited, string(key))
		return true
	})
	if err != nil || !slices.Equal(visited, keys) {
		t.Errorf("visited %v, %v", visited, err)
	}
}

// A block may be large although the value at the cursor is small: here a lower level has the value that was overwritten.
func TestScanOfOverwrittenLargeValuesKeepsFewBlocks(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	const count = 48
	large := make([]byte, 1<<20)
	rand.NewChaCha8([32]byte{}).Read(large)
	var vnodes []uint32
	for vnode := range uint32(count) {
		vnodes = append(vnodes, vnode)
		put(t, s, Write{Namespace: 1, Vnode: vnode, Key: []byte("b"), Record: value(1, string(large))})
	}
	noError(t, s.db.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
	for _, vnode := range vnodes {
		put(t, s, Write{Namespace: 1, Vnode: vnode, Key: []byte("a"), Record: value(2, strings.Repeat("y", 2*copiedValueBytes))})
		put(t, s, Write{Namespace: 1, Vnode: vnode, Key: []byte("b"), Record: value(2, "small")})
	}
	visited, most := 0, int64(0)
	noError(t, s.Scan(1, vnodes, nil, nil, func(uint32, []byte, []byte) bool {
		visited++
		most = max(most, s.db.Metrics().TableIters)
		return true
	}))
	if visited != 2*count || most > count/2 {
		t.Errorf("%d of %d records were visited, with up to %d iterators of tables", visited, 2*count, most)
	}
}

func TestSeek(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	for _, key := range []string{"", "b", "b\x00", "c", "e", "g"} {
		put(t, s, write(key, value(1, key)), Write{Namespace: 1, Vnode: 8, Key: []byte(key + "d"), Record: value(1, "of another vnode")})
	}
	for asked, want := range map[string]string{"a": "", "b": "b", ",a,b,d,e,f": ",b,e", "b\x00,d,h": "b\x00", "c,e,g": "c,e"} {
		var got []string
		err := s.Seek(Place{1, 7}, bytes.Split([]byte(asked), []byte(",")), func(key, rec []byte) bool {
			if got = append(got, string(key)); !bytes.Equal(rec, value(1, string(key))) {
				t.Errorf("%q has the record %q", key, rec)
			}
			return string(key) != "e"
		})
		if err != nil || strings.Join(got, ",") != want {
			t.Errorf("of %q, it finds %q, %v; want %q", asked, got, err, want)
		}
	}
}
