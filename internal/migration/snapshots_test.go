package migration

import (
	"io"
	"testing"
	"testing/synctest"
	"time"
)

func TestSnapshotsBecomeRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p snapshotPacer
		take := func(failure error) error {
			p.began()
			return p.ended(failure)
		}
		count := 0
		for began := time.Now(); time.Since(began) < time.Hour; time.Sleep(max(p.pause(true), retryPause)) {
			_ = take(nil)
			count++
		}
		if count != 20 {
			t.Errorf("%d snapshots in an hour", count)
		}
		if pause := p.pause(false); pause > 0 {
			t.Errorf("a follower that can continue waits %s", pause)
		}
		time.Sleep(calmTime)
		_ = take(nil)
		if p.pause(true) > 0 {
			t.Error("it still pauses after a calm time")
		}
		for i := 1; i <= maxFailedSnapshots; i++ {
			if err := take(io.ErrClosedPipe); mayPass(err) != (i < maxFailedSnapshots) {
				t.Errorf("failure %d: %v", i, err)
			}
		}
	})
}
