package procstat

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// slowFile takes a while for every call.
type slowFile struct {
	vfs.File
	takes time.Duration
}

func (f slowFile) ReadAt(b []byte, _ int64) (int, error) {
	time.Sleep(f.takes)
	return len(b), nil
}

func (f slowFile) SyncData() error {
	time.Sleep(f.takes)
	return nil
}

// All reads count, and syncs on a slow disk.
func TestDiskWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tc := range []struct{ takes, read, synced time.Duration }{
			{shortWait / 5, shortWait / 5, 0}, {2 * shortWait, 2 * shortWait, 2 * shortWait},
		} {
			var waits atomic.Int64
			f := timedFile{slowFile{takes: tc.takes}, &waits}
			_, err := f.ReadAt(make([]byte, 10), 0)
			if got := time.Duration(waits.Swap(0)); got != tc.read || err != nil {
				t.Errorf("a read of %s counts %s, %v; want %s", tc.takes, got, err, tc.read)
			}
			err = f.SyncData()
			if got := time.Duration(waits.Load()); got != tc.synced || err != nil {
				t.Errorf("a sync of %s counts %s, %v; want %s", tc.takes, got, err, tc.synced)
			}
		}
	})
}
