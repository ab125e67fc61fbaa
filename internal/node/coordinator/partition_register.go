package coordinator

import (
	"time"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// partitionRegister is the head of a partition, with what its proposer has to do between rounds: flush, prune, and run large programs.
// Losing it costs only time.
type partitionRegister struct {
	*proposer
	decidedHead
	ns    *topology.Namespace
	vnode uint32
	open  bool
	// index may have the requests of a round that has failed, unless indexed is set.
	index   partition.LedgerIndex
	indexed bool
	// flushing gets the result of the flush that is under way by itself.
	flushing  chan flushResult
	flushedAt time.Time
	// changedAt is when a round last wrote or found another head, apart from prunes.
	changedAt time.Time
	// failure is that of the last flush. rewrite is set if it needs a newer ballot.
	failure error
	rewrite bool
	prunes  int
	// large is set after replica.LargeHead, until a round succeeds.
	large bool
	// locked is set while a large program has the partition.
	locked bool
	// A program of this proposer is first the claimant, whose lock has to be taken again, and then the next one to run. commit is its end.
	claimant, next *largeProgram
	commit         *partition.Commit
	// ran is the request of the last large program. Its verdict is known, so it needs no rows.
	ran *record.Transaction
	// holder is the transaction that has locked the partition, or nil. pollAt is when the proposer looks into that next.
	holder *partition.Holder
	pollAt time.Time
}

func (h *partitionRegister) isLocked() bool { return h.locked }

func (h *partitionRegister) recovers(err error) bool {
	large := kverror.AsError(err).Details[replica.LargeHead] != ""
	h.large = h.large || large
	return large
}

func (h *partitionRegister) afterRound() {
	if h.runLarge(); h.locked {
		h.refuseWaiting()
	}
	h.setAside()
}
