package storage

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// Without a census, the cleared rows stay on the disk.
func TestRangeTombstonesHideRowsAfterARestart(t *testing.T) {
	fs := vfs.NewMem()
	s := open(t, fs)
	put(t, s, write("old", value(1, "v")), write("new", value(3, "v")))
	tombstones := partition.RangeTombstones{}.With([]partition.KeyRange{{End: []byte("z")}}, 2)
	noError(t, s.ApplyRangeTombstones(Place{Namespace: 1, Vnode: 7}, tombstones.Encode()))
	closeStore(t, s)

	s = open(t, fs)
	defer closeStore(t, s)
	put(t, s, write("repaired", value(1, "v")))
	for _, key := range []string{"old", "repaired"} {
		if _, err := s.Get(1, 7, []byte(key)); !errors.Is(err, ErrNotFound) {
			t.Errorf("get %s: %v", key, err)
		}
	}
	wantRecord(t, s, "new", value(3, "v"))
}

// Shards are cleared one by one, and at different times.
func TestEachVnodeHasItsOwnRangeTombstones(t *testing.T) {
	s := open(t, vfs.NewMem())
	defer closeStore(t, s)
	vnodes := []uint32{1, 2, 3}
	for _, v := range vnodes {
		put(t, s, Write{Namespace: 1, Vnode: v, Key: fmt.Append(nil, "early", v), Record: value(1, "v")}, Write{Namespace: 1, Vnode: v, Key: fmt.Append(nil, "late", v), Record: value(3, "v")})
	}
	image := s.Capture()
	defer image.Close()
	for v, time := range map[uint32]hlc.Timestamp{1: 2, 2: 4} {
		tombstones := partition.RangeTombstones{}.With([]partition.KeyRange{{End: []byte("z")}}, time)
		noError(t, s.ApplyRangeTombstones(Place{Namespace: 1, Vnode: v}, tombstones.Encode()))
		image.SetRangeTombstones(v, tombstones)
	}
	var stored, captured []string
	collect := func(keys *[]string) func(uint32, []byte, []byte) bool {
		return func(_ uint32, key, _ []byte) bool {
			*keys = append(*keys, string(key))
			return true
		}
	}
	noError(t, s.Scan(1, vnodes, nil, nil, collect(&stored)))
	noError(t, image.ScanFew(1, vnodes, nil, nil, len(vnodes), collect(&captured)))
	if want := []string{"early3", "late1", "late3"}; !slices.Equal(stored, want) || !slices.Equal(captured, want) {
		t.Errorf("the store has %q, and its image %q, want %q", stored, captured, want)
	}
}
