package coordinator

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/record"
)

// Nobody waits while a transaction is carried out, unless somebody needs one of its keys. So transactions that are done rest until
// the next beat, and are then carried out together: they share frames and syncs, and do not compete with the next request of their
// client.
const (
	resolveInterval = 10 * time.Millisecond
	// noBatchingFor is for how long transactions do not rest after a write was blocked. Those at other nodes may be blocked, too.
	noBatchingFor = 100 * time.Millisecond
)

// resolveBatcher has the transactions that rest.
type resolveBatcher struct {
	runs    sync.Map     // record.Transaction to *run
	blocked atomic.Int64 // when a write last was, in nanoseconds since 1970
}

// wait returns at the next beat, or when somebody meets a lock of the transaction.
func (s *resolveBatcher) wait(r *run, t record.Transaction) {
	now := time.Now()
	if now.UnixNano()-s.blocked.Load() < int64(noBatchingFor) {
		return
	}
	s.runs.Store(t, r)
	defer s.runs.Delete(t)
	for until := now.Add(now.Truncate(resolveInterval).Add(resolveInterval).Sub(now)); time.Now().Before(until); r.wait(until) {
		if _, waits := s.runs.Load(t); !waits {
			return
		}
	}
}

// flush ends the rest of a transaction whose lock a read or a write has met.
func (s *resolveBatcher) flush(t record.Transaction, blocked bool) {
	if blocked {
		s.blocked.Store(time.Now().UnixNano())
	}
	if r, waits := s.runs.LoadAndDelete(t); waits {
		r.(*run).wake()
	}
}
