package antientropy

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// certification tries to certify that the dead records of a vnode can be removed.
type certification struct {
	c         *Collector
	t         *topology.Topology
	namespace *topology.Namespace
	vnode     uint32
	targets   []uint64
	// linked has the timestamps for a linked namespace, or is nil. hasDead is then set if a replica has dead records.
	linked  *replicav1.CertifyRequest
	hasDead bool
}

// run goes through the steps of a certification.
//
// Invariant DeletedStaysDeleted: between the two promises no record with a timestamp up to ts was joined
// anywhere, neither from a client nor by a repair. So if two replicas still have a record of a key that is
// not newer than ts, these two were compared, through this node, and were equal. All other replicas hold
// newer records of the key.
func (r *certification) run(ctx context.Context) *voidError {
	var stable bool
	if r.targets, stable = r.t.WriteTargets(r.vnode, r.namespace); !stable {
		return void("transition", "vnode %d is in transition", r.vnode)
	}
	if now := r.c.cfg.Fence.Topology(); mutant.On("gc-without-certificate") && now.Formed() {
		ts := hlc.At(time.Now().Add(-2 * time.Second).UnixMilli())
		if err := r.c.cfg.Store.GC.Certify(storage.Place{Namespace: r.namespace.ID, Vnode: r.vnode}, ts, r.targets); err != nil {
			return void("mutant", "%w", err)
		}
		return nil
	}
	for _, e := range r.targets {
		if !r.c.cfg.Peers.Alive(e) && !mutant.On("certificate-without-promises") {
			return void("unreachable", "%s is down", r.t.NodeName(e))
		}
	}
	states, err := r.ask(ctx, replicav1.Collect_STEP_STATE, 0)
	if err != nil {
		return err
	}
	ts, known := r.chooseTimestamp(states)
	bound := ts
	if r.linked != nil {
		ts, bound = r.linkedTimestamps(states)
	}
	if known > 0 {
		if err := r.certify(ctx, known); err != nil {
			return err
		}
	}
	if ts == 0 {
		return nil
	}
	first, err := r.ask(ctx, replicav1.Collect_STEP_PROMISE, ts)
	if err != nil {
		return err
	}
	for _, e := range r.targets {
		if e == r.c.cfg.Self || mutant.On("certificate-without-promises") && !r.c.cfg.Peers.Alive(e) {
			continue
		}
		if _, err := r.c.cfg.Sync(ctx, r.t, storage.Place{Namespace: r.namespace.ID, Vnode: r.vnode}, e); err != nil {
			return void("sync", "compare with %s: %w", r.t.NodeName(e), err)
		}
	}
	second, err := r.ask(ctx, replicav1.Collect_STEP_PROMISE, ts)
	if err != nil {
		return err
	}
	if err := r.confirm(ts, first, second); err != nil {
		return err
	}
	if endpoints, _ := r.t.CertifiedFor(r.vnode, r.namespace); !replica.ValidCertificate(r.c.cfg.Fence.Topology(), r.namespace.ID, r.vnode, endpoints) {
		return void("transition", "the endpoints of vnode %d have changed", r.vnode)
	}
	if bound == 0 {
		return nil
	}
	if err := r.certify(ctx, bound); err != nil {
		return err
	}
	r.c.metrics.certificates.Inc()
	return nil
}

// chooseTimestamp returns the timestamp to certify, 0 if that is not needed; and the newest certificate if a replica
// does not know it yet, else 0.
func (r *certification) chooseTimestamp(states []*replicav1.CollectResult) (ts, known hlc.Timestamp) {
	least, greatest := hlc.Max, hlc.Timestamp(0)
	for _, s := range states {
		least = min(least, hlc.Timestamp(s.GetClock()))
		greatest = max(greatest, hlc.Timestamp(s.GetCertificate()))
	}
	ts = hlc.At(least.Millis() - collectAge.Milliseconds())
	wanted := false
	for _, s := range states {
		if hlc.Timestamp(s.GetCertificate()) < greatest {
			known = greatest
		}
		oldest := hlc.Timestamp(s.GetOldestDead())
		wanted = wanted || oldest > greatest && oldest <= ts || oldest != 0 && oldest <= ts && greatest == 0
	}
	if !wanted || ts <= greatest || r.linked != nil {
		return 0, known
	}
	return ts, 0 // all replicas get the new certificate
}

// confirm checks that nothing changed between the two promises that would void the certificate.
func (r *certification) confirm(ts hlc.Timestamp, first, second []*replicav1.CollectResult) *voidError {
	for i, e := range r.targets {
		a, b := first[i], second[i]
		switch {
		case hlc.Timestamp(a.GetPromise()) < ts || hlc.Timestamp(b.GetPromise()) < ts:
			return void("promise", "%s has promised only %s", r.t.NodeName(e), hlc.Timestamp(a.GetPromise()))
		case a.GetRun() != b.GetRun():
			return void("restarted", "%s restarted meanwhile", r.t.NodeName(e))
		case a.GetLateJoins() != b.GetLateJoins():
			return void("late_joins", "%d records up to %s were repaired at %s meanwhile", b.GetLateJoins()-a.GetLateJoins(), ts, r.t.NodeName(e))
		}
	}
	return nil
}

func (r *certification) certify(ctx context.Context, ts hlc.Timestamp) *voidError {
	_, err := r.ask(ctx, replicav1.Collect_STEP_CERTIFY, ts)
	return err
}

// ask has all replicas take a step, and returns their answers in order.
func (r *certification) ask(ctx context.Context, step replicav1.Collect_Step, ts hlc.Timestamp) ([]*replicav1.CollectResult, *voidError) {
	answers, errs := r.c.ask(ctx, r.t, r.namespace.ID, r.vnode, r.targets, step, ts)
	for i, err := range errs {
		if err != nil && mutant.On("certificate-without-promises") {
			answers[i], err = answers[slices.Index(r.targets, r.c.cfg.Self)], nil
		}
		if err != nil {
			return nil, void("unreachable", "%s: %w", r.t.NodeName(r.targets[i]), err)
		}
	}
	return answers, nil
}

// ask sends a step to replicas and waits for all answers.
func (c *Collector) ask(ctx context.Context, t *topology.Topology, namespace, vnode uint32, endpoints []uint64, step replicav1.Collect_Step, ts hlc.Timestamp) ([]*replicav1.CollectResult, []error) {
	answers, errs := make([]*replicav1.CollectResult, len(endpoints)), make([]error, len(endpoints))
	deadline := time.Now().Add(stepTimeout)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	certifiedFor, _ := t.CertifiedFor(vnode, t.NamespaceByID(namespace))
	var replies []func(context.Context) (*replicav1.Reply, error)
	for _, e := range endpoints {
		replies = append(replies, replica.Send(c.cfg.Peers, e, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_Collect{Collect: &replicav1.Collect{
			Namespace: namespace, Vnode: vnode, Step: step, Timestamp: uint64(ts), Endpoints: certifiedFor,
		}}}, deadline))
	}
	for i, wait := range replies {
		reply, err := wait(ctx)
		answers[i], errs[i] = reply.GetCollect(), err
	}
	return answers, errs
}

// voidError is the error of a certification, with the reason for the metrics.
type voidError struct {
	reason string
	cause  error
}

func (e *voidError) Error() string { return fmt.Sprintf("%s: %v", e.reason, e.cause) }
func (e *voidError) Unwrap() error { return e.cause }

func void(reason, format string, args ...any) *voidError {
	return &voidError{reason, fmt.Errorf(format, args...)}
}
