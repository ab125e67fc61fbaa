package handoff

import (
	"bytes"
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// hintBatch is one call of a replay: hints of one vnode, and the reply.
type hintBatch struct {
	hints  []storage.Hint
	apply  *replicav1.Apply
	wait   func(context.Context) (*replicav1.Reply, error)
	credit int64
	err    error
	// settled says that the keys are settled, and the records are not sent: see mustSettle.
	settled bool
}

// mustSettle reports whether a hint has the record of a Paxos round. The hint could decide the round without what its accept brings: its note
// for a log (rule 14 of the feed), the rows that its head has left out (rule 17 of partitions), and its parent (rule 5 of snapshots).
func mustSettle(t *topology.Topology, h storage.Hint) bool {
	ns := t.NamespaceByID(h.Namespace)
	return ns != nil && ns.Conditional && !ns.IsRow(h.Key) && !mutant.On("feed-hint-decides")
}

// settleCredit stands in for the credit of a target whose keys are settled.
const settleCredit = replayBytesPerSecond / 8

// batchByVnode groups hints by namespace and vnode, in their order.
func batchByVnode(t *topology.Topology, hints []storage.Hint) (out []*hintBatch, size int64) {
	type group struct {
		storage.Place
		settled bool
	}
	places := map[group]*hintBatch{}
	for _, h := range hints {
		p := group{h.Place(), mustSettle(t, h)}
		l := places[p]
		if l == nil {
			l = &hintBatch{settled: p.settled, apply: &replicav1.Apply{Namespace: h.Namespace, Vnode: h.Vnode, Source: replicav1.Source_SOURCE_HINT}}
			places[p] = l
			out = append(out, l)
		}
		l.hints = append(l.hints, h)
		l.apply.Entries = append(l.apply.Entries, &replicav1.Entry{Key: h.Key, Record: h.Record})
		size += h.SizeBytes()
	}
	return out, size
}

// replay sends hints, with one call for each vnode. It deletes the hints of every call that the target has stored,
// even if others fail, and returns the size of all. After an error the remaining hints have to wait.
func (r *Replayer) replay(ctx context.Context, t *topology.Topology, d *delivery, hints []storage.Hint) (size int64, _ error) {
	all, size := batchByVnode(t, hints)
	if err := r.limiter.WaitN(ctx, min(int(size), r.limiter.Burst())); err != nil {
		return size, err
	}
	r.send(ctx, t, d.target, all)
	var failed error
	taken, credit := false, int64(math.MaxInt64)
	for _, l := range all {
		switch why, useless := refused(l.err); {
		case l.err == nil:
			taken, credit = true, min(credit, l.credit)
			if err := r.cfg.Hints.Forget(l.hints); err != nil {
				return size, err
			}
		case useless && !l.settled:
			if err := r.cfg.Hints.Discard(why, l.hints); err != nil {
				return size, err
			}
		case ofVnode(l.err) || l.settled:
			d.failing[l.hints[0].Place()] = true
		default:
			failed = l.err
		}
	}
	if taken {
		if d.credit = credit; credit == 0 && failed == nil {
			failed = errNoCredit
		}
	}
	return size, failed
}

// send sends all batches at once and returns when each has its reply.
func (r *Replayer) send(ctx context.Context, t *topology.Topology, target uint64, all []*hintBatch) {
	deadline := time.Now().Add(callTimeout)
	var settling sync.WaitGroup
	defer settling.Wait()
	var sent []*hintBatch
	for _, l := range all {
		if l.apply.HintTargets = r.neighbours(t, target, l.apply); l.settled {
			settling.Go(func() { l.credit, l.err = settleCredit, r.settle(ctx, target, l.apply) })
			continue
		}
		sent = append(sent, l)
		l.wait = replica.Send(r.cfg.Peers, target, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Apply{Apply: l.apply}}, deadline)
	}
	for _, l := range sent {
		reply, err := l.wait(context.WithoutCancel(ctx)) // what the target has stored is to be forgotten, also while this node stops
		l.credit, l.err = int64(reply.GetApply().GetCreditBytes()), err
	}
}

// settle brings what is decided of some keys to a target, and to its live neighbours.
func (r *Replayer) settle(ctx context.Context, target uint64, op *replicav1.Apply) error {
	keys := topology.Convert(op.GetEntries(), (*replicav1.Entry).GetKey)
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	nodes := slices.DeleteFunc(op.GetHintTargets(), func(n uint64) bool { return !r.cfg.Peers.Alive(n) })
	return r.cfg.Settle(ctx, op.GetNamespace(), keys, make([]record.Version, len(keys)), append(nodes, target)...)
}

// refused reports whether a target will never accept hints that it refused with err, and why.
func refused(err error) (replica.HintLoss, bool) {
	var e *kverror.Error
	switch {
	case !errors.As(err, &e):
	case e.Reason == kverror.ReasonBelowPromise:
		return replica.LossBelowPromise, true
	case e.Code == codes.InvalidArgument:
		return replica.LossRefused, true
	}
	return 0, false
}

// ofVnode reports whether an error concerns only the vnode of its call, so that calls for others may succeed.
func ofVnode(err error) bool {
	e, ok := errors.AsType[*kverror.Error](err)
	return ok && (e.Reason == kverror.ReasonStaleEpoch || e.Reason == kverror.ReasonNotOwner || e.Reason == kverror.ReasonCorrupt)
}

// neighbours returns the other replicas in the region of a far target. One hint stands for all of them, and the target passes it on.
func (r *Replayer) neighbours(t *topology.Topology, target uint64, op *replicav1.Apply) []uint64 {
	ns, region := t.NamespaceByID(op.GetNamespace()), t.RegionOf(target)
	if ns == nil || ns.Layout.IsZero() || region == t.RegionOf(r.cfg.Self) {
		return nil
	}
	nodes, _ := t.WriteTargets(op.GetVnode(), ns)
	return slices.DeleteFunc(nodes, func(n uint64) bool {
		return n == target || t.RegionOf(n) != region || !t.Owns(n, op.GetVnode(), ns.Wide())
	})
}
