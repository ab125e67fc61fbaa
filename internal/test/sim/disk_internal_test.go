package sim

import (
	"errors"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Otherwise a node that dies of a full disk while its writes wait for a flush can never be stopped.
func TestAKilledInstanceHasNoFullDisk(t *testing.T) {
	in := &instance{p: &process{w: &World{}}}
	in.p.trouble.set(DiskFull)
	disk := in.faulty(vfs.NewMem())
	if _, err := disk.Create("table", vfs.WriteCategoryUnspecified); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("while it runs: %v", err)
	}
	in.ended.Store(true)
	if _, err := disk.Create("table", vfs.WriteCategoryUnspecified); err != nil {
		t.Errorf("after it was killed: %v", err)
	}
}
