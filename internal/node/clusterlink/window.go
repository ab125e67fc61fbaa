package clusterlink

import (
	"cmp"
	"sync/atomic"
	"time"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	minWindow     = 64
	initialWindow = 1 << 10
	maxWindow     = 16 << 10
	// slowJoin is how long a join may take without the window shrinking. Writes of clients may have to wait for it.
	slowJoin = 500 * time.Millisecond
)

// joinWindow is how many changes are joined at once. Like the congestion window of TCP, it adapts to what the replicas can take: a
// record costs them microseconds if it is the latest of its key, and a read of the disk otherwise. A fixed batch that is too large would time
// out, and every repeat would add to the load that it failed on. The zero value is ready, and safe for concurrent use.
type joinWindow struct{ size atomic.Int64 }

// joinFirst calls join with the first changes, and returns those that are still to be joined.
func (w *joinWindow) joinFirst(changes []*kvv1.Change, join func([]*kvv1.Change) error) (rest []*kvv1.Change, _ error) {
	size, began := int(cmp.Or(w.size.Load(), initialWindow)), time.Now()
	n := min(size, len(changes))
	err := join(changes[:n])
	switch {
	case err != nil:
		size, n = n/8, 0
	case time.Since(began) > slowJoin:
		size = n / 2
	case n == size:
		size *= 2
	}
	w.size.Store(int64(min(max(size, minWindow), maxWindow)))
	return changes[n:], err
}
