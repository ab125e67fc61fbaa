package replica

import (
	"context"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// fullDisk has 1 GiB, of which nothing is free once it is full.
type fullDisk struct {
	vfs.FS
	full bool
}

func (d *fullDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	u := vfs.DiskUsage{TotalBytes: 1 << 30}
	if !d.full {
		u.AvailBytes = u.TotalBytes
	}
	return u, nil
}

// A full disk takes a delete, whatever else comes in the same frame.
func TestDeletesBesidePutsOnAFullDisk(t *testing.T) {
	disk := &fullDisk{FS: vfs.NewMem()}
	s, h := openHints(t, disk)
	defer s.Close()
	r := carrier(t, s, h)
	disk.full = true
	s.Disk.Check()
	put, remove := applyOf(replicav1.Source_SOURCE_FIRST_HAND, 10), applyOf(replicav1.Source_SOURCE_FIRST_HAND, 10)
	put.Id, remove.Id = 1, 2
	entry := remove.GetApply().GetEntries()[0]
	entry.Key, entry.Record = []byte("other"), record.Encode(record.Record{Version: record.Version{Time: 1, Incarnation: 1}, Kind: record.Tombstone})
	replies := map[uint64]*replicav1.Reply{}
	if rest := r.Handle(context.Background(), "", []*replicav1.Call{put, remove}, func(reply *replicav1.Reply) { replies[reply.GetId()] = reply }); rest != nil {
		rest()
	}
	if e := replies[1].GetError(); e.GetReason() != kverror.ReasonDiskFull {
		t.Errorf("the put is answered with %v, want %s", e, kverror.ReasonDiskFull)
	}
	if e := replies[2].GetError(); e != nil {
		t.Errorf("the delete is refused: %v", e)
	}
}
