package replica

import (
	"context"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// checkPromise refuses writes that this replica has promised not to accept any longer. An old first-hand write
// or hint could bring back a value whose tombstone other replicas have removed. Records that another
// replica holds are no danger, and always join.
// REQUIRES: between BeginApply and End.
func (f *frame) checkPromise(op *replicav1.Apply, oldest hlc.Timestamp) error {
	promise := f.cfg.Store.GC.State(storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}).Promise
	if oldest > promise {
		return nil
	}
	f.refused.Add(1)
	e := kverror.Errorf(codes.Aborted, kverror.ReasonBelowPromise, "%s no longer accepts writes of vnode %d with a version up to %s, and this one has %s",
		f.topology.NodeName(f.cfg.Self), op.GetVnode(), promise, oldest)
	e.Promise = uint64(promise)
	return e
}

// RefusedBelowPromise returns how many calls were refused for a promise.
func (r *Replica) RefusedBelowPromise() uint64 { return r.refused.Load() }

// collect serves a step of the garbage collection of a vnode's dead records.
func (f *frame) collect(ctx context.Context, c *replicav1.Call, op *replicav1.Collect) (*replicav1.Reply, error) {
	want := toWrite
	if op.GetStep() == replicav1.Collect_STEP_STATE {
		want = toCompare
	}
	if err := f.check(c, op.GetNamespace(), op.GetVnode(), want); err != nil {
		return nil, err
	}
	place, ts := storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}, hlc.Timestamp(op.GetTimestamp())
	var err error
	if op.GetStep() != replicav1.Collect_STEP_STATE {
		// Other replicas may still need records that this one has lost to bit rot.
		err = f.cfg.Store.Quarantines.Check(f.cfg.Store.Quarantines.Version(), place.Namespace, place.Vnode)
	}
	switch op.GetStep() {
	case replicav1.Collect_STEP_STATE:
	case replicav1.Collect_STEP_PROMISE:
		if err == nil {
			err = f.cfg.Clock.CheckAhead(ts) // a promise ahead of the clock would refuse future writes
		}
		if err == nil {
			err = f.cfg.Store.GC.Promise(place, ts)
		}
	case replicav1.Collect_STEP_CERTIFY:
		if err == nil {
			err = f.checkCertificate(op)
		}
		if err == nil {
			err = f.cfg.Store.GC.Certify(place, ts, op.GetEndpoints())
		}
	default:
		err = kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "unknown step %d", op.GetStep())
	}
	if err != nil {
		return nil, err
	}
	res, err := f.collectionState(ctx, f.topology, place, op.GetOmitDead())
	return &replicav1.Reply{Result: &replicav1.Reply_Collect{Collect: res}}, err
}

// checkCertificate refuses a GC certificate that is void: it names other replicas than the topology, the vnode
// is moving, or it is above the promise of this node.
func (f *frame) checkCertificate(op *replicav1.Collect) error {
	ns := f.topology.NamespaceByID(op.GetNamespace())
	endpoints, stable := f.topology.CertifiedFor(op.GetVnode(), ns)
	promise := f.cfg.Store.GC.State(storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()}).Promise
	switch {
	case !stable:
		return f.void("vnode %d is in transition", op.GetVnode())
	case !slices.Equal(endpoints, op.GetEndpoints()):
		return f.void("the endpoints of vnode %d are %v, the certificate is for %v", op.GetVnode(), endpoints, op.GetEndpoints())
	case hlc.Timestamp(op.GetTimestamp()) > promise:
		return f.void("the certificate %s is above the promise %s", hlc.Timestamp(op.GetTimestamp()), promise)
	}
	return nil
}

func (f *frame) void(format string, args ...any) error {
	return kverror.Errorf(codes.FailedPrecondition, "CERTIFICATE_VOID", format, args...)
}

// collectionState returns how far the garbage collection of a vnode has come on this node. A void
// certificate is left out.
func (r *Replica) collectionState(ctx context.Context, t *topology.Topology, p storage.Place, omitDead bool) (_ *replicav1.CollectResult, err error) {
	state := r.cfg.Store.GC.State(p)
	if !ValidCertificate(t, p.Namespace, p.Vnode, state.WriteTargets) {
		state.Certificate = 0
	}
	var dead storage.Dead
	if !omitDead {
		if dead, err = r.cfg.Store.Trees.Dead(ctx, p, state.Certificate); err != nil {
			return nil, err
		}
	}
	return &replicav1.CollectResult{
		Clock: uint64(hlc.At(r.cfg.Clock.Now())), Promise: uint64(state.Promise), Certificate: uint64(state.Certificate),
		LateJoins: r.cfg.Store.GC.LateJoins(p), Run: r.run, Closed: uint64(r.cfg.Store.Logs.Of(p.Namespace).Closed()),
		OldestDead: uint64(dead.Oldest), DeadRecords: dead.Records + dead.Removable,
	}, nil
}

// ValidCertificate reports whether a GC certificate for some write targets allows removing the dead records of a vnode
// under a topology: the vnode has exactly those replicas, and is not moving.
func ValidCertificate(t *topology.Topology, namespace, vnode uint32, endpoints []uint64) bool {
	ns := t.NamespaceByID(namespace)
	if ns == nil || int(vnode) >= len(t.Ring) {
		return false
	}
	now, stable := t.CertifiedFor(vnode, ns)
	return stable && slices.Equal(now, endpoints)
}

// keepsVoidCertificate reports whether VoidCertificates has yet to delete the certificate of a vnode. Until then, the store would take the
// old records of a newly linked cluster for deleted ones.
func (f *frame) keepsVoidCertificate(op *replicav1.Apply) bool {
	state := f.cfg.Store.GC.State(storage.Place{Namespace: op.GetNamespace(), Vnode: op.GetVnode()})
	return state.Certificate != 0 && !ValidCertificate(f.topology, op.GetNamespace(), op.GetVnode(), state.WriteTargets)
}

// VoidCertificates deletes the GC certificates that a new topology makes void.
func (r *Replica) VoidCertificates(t *topology.Topology) error {
	if !t.Formed() {
		return nil
	}
	var void []storage.Place
	r.cfg.Store.GC.States(func(p storage.Place, c storage.GCState) bool {
		if c.Certificate != 0 && t.NamespaceByID(p.Namespace) != nil && !ValidCertificate(t, p.Namespace, p.Vnode, c.WriteTargets) {
			void = append(void, p)
		}
		return true
	})
	return r.cfg.Store.GC.Void(void...)
}
