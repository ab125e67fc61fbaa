package storage

import (
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/kvasirdb/kvasir/internal/test/harness/faultfs"
)

// A request may hold latches while it reads, and the cut needs all latches. So a request must not share the pauses of compactions.
func TestReadsOfAnUnreadableTableFailAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := rotStore(t)
		table, _ := largestTable(t, disk)
		var broken atomic.Bool
		broken.Store(true)
		s := open(t, faultfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Path == table && op.Kind == errorfs.OpFileReadAt && broken.Load() {
				return syscall.EIO
			}
			return nil
		})))
		defer closeStore(t, s)
		vnode, key := rotKey(0)
		began := time.Now()
		for range 10 {
			if _, err := s.Get(1, vnode, key); !errors.Is(err, syscall.EIO) {
				t.Fatalf("the read has the error %v, want that of the disk", err)
			}
		}
		if waited := time.Since(began); waited > 0 { // virtual time
			t.Errorf("the reads have paused for %s", waited)
		}
		broken.Store(false)
		if refused := readRight(t, s, "after the disk has recovered"); refused > 0 {
			t.Errorf("%d reads are still refused", refused)
		}
	})
}
