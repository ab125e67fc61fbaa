package storage

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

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
