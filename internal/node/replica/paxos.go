package replica

import (
	"errors"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// readForPaxos serves a read of a Paxos round (package caspaxos). It first moves the clock
// to that of the sender, so that what has expired for one client stays expired for all, and reserves the ballot
// that the round asks for.
func (f *frame) readForPaxos(c *replicav1.Call, op *replicav1.Read) (*replicav1.Reply, error) {
	// All nodes that a write goes to answer, not only those that other reads ask.
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), toWrite); err != nil {
		return nil, err
	}
	ballot := record.Version{Time: hlc.Timestamp(op.GetBallotTime()), Incarnation: op.GetBallotIncarnation()}
	// What is promised has to survive a restart of this node: see storage.Store.Prepare.
	if now := max(hlc.Timestamp(op.GetNow()), ballot.Time); !f.cfg.Clock.Passed(now) {
		if err := f.cfg.Clock.CheckAhead(now); err != nil {
			return nil, err
		}
		if err := f.cfg.Clock.ObserveTimestamp(now); err != nil {
			return nil, err
		}
	}
	place := storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}
	if !ballot.IsZero() {
		if err := f.prepare(place, op.GetKey(), ballot); err != nil {
			return nil, err
		}
	}
	if op.GetRows() != nil {
		return f.readPartition(op)
	}
	reply, err := f.readStored(op)
	if err != nil {
		return nil, err
	}
	return f.withState(place, reply), nil
}

// readCachedForPaxos is readForPaxos for what does not have to wait. Otherwise it returns neither a reply nor an error.
func (f *frame) readCachedForPaxos(c *replicav1.Call, op *replicav1.Read) (*replicav1.Reply, error) {
	ballot := record.Version{Time: hlc.Timestamp(op.GetBallotTime()), Incarnation: op.GetBallotIncarnation()}
	now := max(hlc.Timestamp(op.GetNow()), ballot.Time)
	if !f.cfg.Clock.Covers(now) || f.cfg.Clock.CheckAhead(now) != nil {
		return nil, nil
	}
	place, quarantines := storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}, f.cfg.Store.Quarantines.Version()
	if ballot.Time != 0 && ballot.Time <= f.cfg.Store.GC.State(place).Promise || f.check(c, op.GetNamespace(), op.GetVnode(), toWrite) != nil {
		return nil, nil
	}
	if err := f.cfg.Clock.ObserveTimestamp(now); err != nil {
		return nil, err
	}
	if op.GetRows() != nil {
		return f.readCachedPartition(op, ballot)
	}
	var rec []byte
	var err error
	if ballot.IsZero() {
		rec = f.cfg.Store.Cached(op.GetNamespace(), op.GetVnode(), op.GetKey())
	} else if rec, err = f.cfg.Store.PrepareCached(place, op.GetKey(), ballot); err != nil {
		return nil, f.refusedBy(err)
	}
	if rec == nil {
		return nil, nil
	}
	reply, err := f.found(op, quarantines, rec)
	if err != nil {
		dropBallot(op)
		return nil, err
	}
	return f.withState(place, reply), nil
}

// dropBallot is for a read that has got its promise and no reply, and may be served again. The replica would refuse the ballot a second
// time, and the proposer would take that for a rival, in every round.
func dropBallot(op *replicav1.Read) { op.BallotTime, op.BallotIncarnation = 0, 0 }

// withState adds to a reply what a round has to know of the vnode. It is read later than the record, which may have been
// removed under the present certificate.
func (f *frame) withState(p storage.Place, reply *replicav1.Reply) *replicav1.Reply {
	state, res := f.cfg.Store.GC.State(p), reply.GetRead()
	res.Certificate, res.Promise, res.Clock = uint64(state.Certificate), uint64(state.Promise), uint64(f.cfg.Clock.Last())
	return reply
}

// prepare promises to accept no lower ballot of a key.
func (f *frame) prepare(p storage.Place, key []byte, ballot record.Version) error {
	if promise := f.cfg.Store.GC.State(p).Promise; ballot.Time <= promise {
		return f.refusedBallot(record.Version{Time: promise})
	}
	return f.refusedBy(f.cfg.Store.Prepare(p, key, ballot))
}

// refusedBy returns what an error of the store means for a round.
func (f *frame) refusedBy(err error) error {
	if below, ok := errors.AsType[*storage.BallotError](err); ok {
		return f.refusedBallot(below.Ballot)
	}
	return err
}

// refusedBallot is the error of a round whose ballot is too low.
func (f *frame) refusedBallot(promised record.Version) error {
	e := kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "%s has promised ballot %s to another round", f.topology.NodeName(f.cfg.Self), promised)
	e.Promise = uint64(promised.Time)
	return e
}
