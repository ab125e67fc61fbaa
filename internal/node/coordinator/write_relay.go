package coordinator

import (
	"slices"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// A write crosses to another region once: one replica there, the relay, passes it on to the others. Whatever goes wrong with that, the
// coordinator sends the write itself.

// relayLinger is how long a relay waits for the other replicas once most have replied.
const relayLinger = 50 * time.Millisecond

// relayTimeout is after how long a relay counts as failed. It leaves time to send the write again.
const relayTimeout = 700 * time.Millisecond

// regionIn returns the region of this node, if a namespace is spread over regions.
func (c *Coordinator) regionIn(t *topology.Topology, ns *topology.Namespace) string {
	if ns.Layout.IsZero() {
		return ""
	}
	return t.RegionOf(c.cfg.Self)
}

// farRegion returns the region of a target if that is not this node's, and else "".
func (w *replicatedWrite) farRegion(node uint64) string {
	if own := w.c.regionIn(w.topology, w.namespace); own != "" && own != w.topology.RegionOf(node) && !mutant.On("write-crosses-thrice") {
		return w.topology.RegionOf(node)
	}
	return ""
}

// hintedNearby reports whether a hint is kept for another node in the far region of a target. That one passes the hint on.
func (w *replicatedWrite) hintedNearby(node uint64) bool {
	region := w.farRegion(node)
	return region != "" && slices.ContainsFunc(w.hinted, func(n uint64) bool { return w.farRegion(n) == region })
}

// sendThroughRelays sends the records to those of some targets that share a far region, and returns the others.
func (w *replicatedWrite) sendThroughRelays(targets []uint64, now, deadline time.Time) []uint64 {
	for region := range w.namespace.Layout.Regions(len(w.slots)) {
		there := func(n uint64) bool { return n != w.carrier && !w.isCopy(n) && w.farRegion(n) == region }
		if group := slices.DeleteFunc(slices.Clone(targets), func(n uint64) bool { return !there(n) }); len(group) > 1 {
			targets = slices.DeleteFunc(targets, there)
			w.relayTo(group, now, deadline)
		}
	}
	return targets
}

func (w *replicatedWrite) relayTo(targets []uint64, now, deadline time.Time) {
	answered := func(reply *replicav1.Reply, err error) {
		replies := reply.GetRelay().GetReplies()
		if len(replies) < len(targets) && (err == nil || !kverror.AsError(err).NothingDone()) {
			w.mu.Lock()
			w.mu.Unknown = true // a target that refuses the second delivery may have stored the first
			w.mu.Unlock()
		}
		for _, n := range targets {
			switch i, d := slices.IndexFunc(replies, func(r *replicav1.Reply) bool { return r.GetId() == n }), w.newDelivery(n, now, deadline, notReadyBackoff); {
			case i < 0 || replies[i].GetError().GetReason() == kverror.ReasonNotSent:
				go d.send() // this may be the goroutine of the same link
			case replies[i].GetError() != nil:
				d.answered(nil, kverror.FromProto(replies[i].GetError()))
			default:
				d.answered(replies[i], nil)
			}
		}
	}
	op := &replicav1.Relay{Apply: &w.newDelivery(targets[0], now, deadline, 0).apply, Targets: targets}
	call := &replicav1.Call{Epoch: w.topology.Epoch, Operation: &replicav1.Call_Relay{Relay: op}}
	if err := w.c.cfg.Peers.Go(targets[0], call, deadline.Add(relayTimeout-writeTimeout), answered); err != nil {
		answered(nil, err)
	}
}

// Relay serves a call of a coordinator in another region. It does not block. done is called once.
func (c *Coordinator) Relay(call *replicav1.Call, done func(*replicav1.RelayResult)) {
	var mu sync.Mutex
	var replies []*replicav1.Reply
	var linger *time.Timer
	finish := sync.OnceFunc(func() {
		mu.Lock()
		result := &replicav1.RelayResult{Replies: slices.Clip(replies)}
		mu.Unlock()
		done(result)
	})
	op := call.GetRelay()
	deadline := time.Now().Add(time.Duration(call.GetTimeoutMs())*time.Millisecond + writeTimeout)
	for _, n := range op.GetTargets() {
		answered := func(reply *replicav1.Reply, err error) {
			own := &replicav1.Reply{Id: n, Result: reply.GetResult()}
			if err != nil {
				own.Error = kverror.AsError(err).Proto()
			}
			mu.Lock()
			replies = append(replies, own)
			left := len(op.GetTargets()) - len(replies)
			if left <= len(replies) && linger == nil {
				linger = time.AfterFunc(relayLinger, finish)
			}
			mu.Unlock()
			if left == 0 {
				linger.Stop()
				finish()
			}
		}
		if err := c.cfg.Peers.Go(n, &replicav1.Call{Epoch: call.GetEpoch(), Operation: &replicav1.Call_Apply{Apply: op.GetApply()}}, deadline, answered); err != nil {
			answered(nil, err)
		}
	}
}
