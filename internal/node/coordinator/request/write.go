package request

import (
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// Write collects the replies to records that were sent to the nodes of a vnode, and gives the verdict. A node that refuses them because
// of a promise or a newer topology ends the attempt: the next one has other versions, or other nodes.
type Write struct {
	// Slots and Goals say how many slots must have the records. Holders are nodes that had them before.
	Slots   []quorum.Slot
	Goals   quorum.Goals
	Holders []uint64
	// Ballot is set if a promise of some nodes is no obstacle as long as enough others accept the records. Without it, they
	// are never acknowledged, since another version may have been read where they are missing.
	Ballot bool

	// Waiting is how many nodes have not replied. Acked and Failed are the others.
	Waiting       int
	Acked, Failed []uint64
	// Applied is set when a node has the records, Unknown when one failed in a way that leaves open whether it has.
	Applied, Unknown bool
	// LastErr is why a node has failed. Below is the last refusal because of a promise. Stale is the newest epoch because of
	// which a node refused, StaleBy that node.
	LastErr        error
	Below          *kverror.Error
	Stale, StaleBy uint64
	counter        quorum.Counter
}

// Verdict is what can be said of a write.
type Verdict int

const (
	Open         Verdict = iota // it depends on the nodes that have not replied
	Acknowledged                // enough slots have the records
	Overruled                   // by a promise: Below
	Outdated                    // by another topology: Stale
	Refused                     // no node has the records, for the reason LastErr
	Unknown                     // some nodes have the records, or may have them
)

func (v Verdict) String() string {
	return [...]string{"open", "acknowledged", "overruled", "outdated", "refused", "unknown"}[v]
}

// Begin prepares for the replies. The other fields are set.
func (w *Write) Begin() {
	w.counter = quorum.NewCounter(w.Slots, w.Goals)
	for _, n := range w.Holders {
		w.counter.Ack(n)
	}
}

// Ack notes that a node has the records, and reports whether enough slots have them now that had not before.
func (w *Write) Ack(node uint64) bool {
	w.Applied = true
	w.Acked = append(w.Acked, node)
	return w.counter.Ack(node)
}

// Fail notes why a node may not have the records.
func (w *Write) Fail(node uint64, err error) {
	w.Failed, w.LastErr = append(w.Failed, node), err
	e := kverror.AsError(err)
	if !e.NothingDone() && e.Code != codes.InvalidArgument {
		w.Unknown = true
	}
	if e.Reason == kverror.ReasonBelowPromise {
		w.Below = e
	}
	if epoch := kverror.NewerEpoch(err); epoch > w.Stale {
		w.Stale, w.StaleBy = epoch, node
	}
}

// Reached reports whether enough slots have the records.
func (w *Write) Reached() bool { return w.counter.Reached() }

// AckedSlots returns how many slots have the records.
func (w *Write) AckedSlots() int { return w.counter.Acked() }

// Full returns the slots that have the records.
func (w *Write) Full() quorum.Set { return w.counter.Full() }

// Verdict returns what can be said by now.
func (w *Write) Verdict() Verdict {
	mayHave := func(n uint64) bool { return !slices.Contains(w.Failed, n) || slices.Contains(w.Holders, n) }
	switch {
	case w.Below != nil && !w.Ballot:
		return Overruled
	case w.Reached():
		return Acknowledged
	case w.Waiting > 0 && w.Goals.Met(w.Slots, func(slot int) bool { return w.Slots[slot].Live(mayHave) }):
		return Open
	case w.Below != nil:
		return Overruled
	case w.Stale > 0:
		return Outdated
	case w.Applied || w.Unknown:
		return Unknown
	case w.Waiting > 0:
		return Open // the others decide whether anything was done
	case w.LastErr != nil:
		return Refused
	}
	return Unknown
}
