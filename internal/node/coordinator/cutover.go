package coordinator

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// passFloor moves the clock past all that the predecessor of a namespace has served (rule 6 of internal/control/cutover/DESIGN.md).
func passFloor(r *run, ns *topology.Namespace) error {
	clock := r.c.cfg.Clock
	if ns.Floor == 0 || clock.Passed(ns.Floor) {
		return nil
	}
	if err := clock.CheckAhead(ns.Floor); err != nil {
		return err
	}
	return advanceClock(r, ns.Floor)
}

// errConverted ends a plain write that has found its namespace conditional. It then begins again as a conditional one.
var errConverted = error(kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the namespace has become conditional"))

// Observer learns of the requests that a conversion could make fail. Its methods do not block.
type Observer interface {
	// ObserveScannedRanges is called for the ranges of a transaction.
	ObserveScannedRanges(namespace string, ranges []caspaxos.ScannedRange)
	// ObserveQuorum is called for quorums that name a place.
	ObserveQuorum(namespace string, q quorum.Spec)
}
