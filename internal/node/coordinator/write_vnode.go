package coordinator

import (
	"cmp"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// vnodeWrite brings the records that a request writes to one vnode to its replicas: that of one key,
// or several of a batch. It makes a new attempt for every newer topology that a replica reports, for
// versions that a replica no longer accepts or that are below a fence, and once for versions that were overtaken.
type vnodeWrite struct {
	c         *Coordinator
	run       *run
	namespace string
	// rule is the one by which the keys are in the vnode.
	rule    partition.Rule
	vnode   uint32
	quorum  quorum.Spec
	trace   *trace
	entries []*replicav1.Entry
	// encode returns entries with new versions: of all that the last attempt had, or of those with some indexes.
	encode   func(only []uint32) ([]*replicav1.Entry, error)
	attempts []*replicatedWrite
	// fence is the one that a repeat has set on its keys, and 0 for other writes.
	fence hlc.Timestamp
	// flushedUntil is the time of DeleteUpTo, and 0 for other writes.
	flushedUntil hlc.Timestamp
}

func (v *vnodeWrite) last() *replicatedWrite { return v.attempts[len(v.attempts)-1] }

// start makes an attempt by the present topology.
func (v *vnodeWrite) start() error {
	t, ns, err := v.c.namespace(v.namespace)
	if err != nil {
		return err
	}
	if ns.Partition != v.rule {
		return errSwapped(ns.Name)
	}
	if !ns.Writable() {
		return errReadOnly(ns)
	}
	region := v.c.regionIn(t, ns)
	goals := ns.WritesFrom(region, v.quorum)
	if ns.Cutover != topology.NoCutover && !v.quorum.IsZero() && !mutant.On("cutover-with-weak-writes") { // or the feed may lack the write
		goals[1] = ns.Goal(ns.W, region)
	}
	w, err := v.c.newWrite(writeJob{
		topology: t, namespace: ns, vnode: v.vnode, goals: goals, trace: v.trace, run: v.run,
		entries: v.entries, source: replicav1.Source_SOURCE_FIRST_HAND, hints: ns.Hints,
	})
	if err != nil {
		return err
	}
	v.attempts = append(v.attempts, w)
	w.send()
	return nil
}

// maxPromiseRetries bounds how often one request gets new versions.
const maxPromiseRetries = 3

// awaitQuorum returns when enough replicas have the records, or that has failed.
// REQUIRES: start has succeeded.
func (v *vnodeWrite) awaitQuorum() error {
	err := v.wait()
	again := v.fence != 0 // a repeat has read its keys, and is above all writes that ended before
	for tries := 0; ; {
		only, by, fence := v.last().overtakenEntries()
		switch {
		case err == nil && fence > v.fence && tries == maxPromiseRetries:
			err = errChanged()
		case err == nil && fence > v.fence:
			// The repeat of another write has not seen this one, and is about to replace it.
			tries++
			err = v.renew(max(by, fence), only)
			continue
		case err == nil && by != 0 && !again:
			// Once is enough: the writes that ended before this request began are on a replica whose acknowledgement
			// counted, so they are not later than by.
			again = true
			v.c.metrics.overtaken.Inc()
			err = v.renew(by, only)
			continue
		case reasonOf(err) == kverror.ReasonBelowPromise && tries < maxPromiseRetries && v.run.err() == nil:
			// The refused versions are never acknowledged, however many replicas have accepted them.
			tries++
			v.c.metrics.belowPromise.Inc()
			err = v.renew(hlc.Timestamp(kverror.AsError(err).Promise), nil)
			continue
		}
		break
	}
	if err == nil {
		return nil
	}
	for _, w := range v.attempts { // the last attempt may have done nothing, but an earlier one something
		if reasonOf(err) != kverror.ReasonOutcomeUnknown {
			err = w.orUnknown(err)
		}
	}
	if reasonOf(err) == kverror.ReasonOutcomeUnknown {
		v.c.metrics.unknown.Inc()
	}
	return err
}

// renew makes another attempt, with versions later than a time, and waits for it. only is as in encode.
func (v *vnodeWrite) renew(after hlc.Timestamp, only []uint32) error {
	// If the client has gone, it may have repeated the write elsewhere, and have written again.
	err := cmp.Or(v.run.err(), v.c.cfg.Clock.CheckAhead(after))
	if err == nil {
		err = advanceClock(v.run, after)
	}
	if err == nil {
		v.entries, err = v.encode(only)
	}
	if err == nil {
		err = v.start()
	}
	if err == nil {
		err = v.wait()
	}
	return err
}

// wait waits for the last attempt, and for others while replicas have newer topologies.
func (v *vnodeWrite) wait() error {
	started := true
	return retryOnStaleEpoch(v.run, func() error {
		if !started {
			if err := v.start(); err != nil {
				return err
			}
		}
		started = false
		return v.last().wait()
	})
}
