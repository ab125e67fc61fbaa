package clusterlink

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The same puller meets replicas that read nothing, then a slow disk, and then nothing again.
func TestWindowFollowsTheCostOfRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 5 * time.Second
		changes := make([]*kvv1.Change, 40_000)
		for i := range changes {
			changes[i] = &kvv1.Change{Timestamp: uint64(i)}
		}
		var window joinWindow
		for _, c := range []struct {
			perRecord             time.Duration
			failures, least, most int
		}{
			{time.Microsecond, 0, maxWindow, maxWindow},
			{5 * time.Millisecond, 2, minWindow, 200},
			{time.Microsecond, 0, maxWindow, maxWindow},
		} {
			var joined []*kvv1.Change
			failures := 0
			for rest := changes; len(rest) > 0 && failures <= c.failures; {
				rest, _ = window.joinFirst(rest, func(some []*kvv1.Change) error {
					took := c.perRecord * time.Duration(len(some))
					if time.Sleep(min(took, timeout)); took > timeout {
						failures++
						return context.DeadlineExceeded
					}
					joined = append(joined, some...)
					return nil
				})
			}
			if size := int(window.size.Load()); !slices.Equal(joined, changes) || size < c.least || size > c.most {
				t.Errorf("at %s for a record: %d of %d are joined after %d failures, %d at a time", c.perRecord, len(joined), len(changes), failures, size)
			}
		}
	})
}
