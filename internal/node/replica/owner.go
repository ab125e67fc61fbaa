package replica

import (
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// access is what a call does with a vnode.
type access int

const (
	toWrite access = iota
	toRead
	// toCompare is the access of repair, which any replica grants, also one that the vnode is moving to.
	toCompare
)

// check returns why a call must not be served under the frame's topology, or nil.
func (f *frame) check(c *replicav1.Call, namespace uint32, vnode uint32, want access) error {
	if t := c.GetTimeoutMs(); t > 0 && time.Since(f.arrived) > time.Duration(t)*time.Millisecond {
		return kverror.Errorf(codes.DeadlineExceeded, kverror.ReasonDeadline, "the deadline passed before the call was begun")
	}
	t := f.topology
	ns := t.NamespaceByID(namespace)
	if ns == nil || int(vnode) >= len(t.Ring) {
		return f.refuse(kverror.ReasonStaleEpoch, "the namespace or vnode is not in the topology of epoch %s", topology.EpochString(t.Epoch))
	}
	if f.cfg.Window != nil && (c.GetRead() != nil || c.GetApply().GetSource() == replicav1.Source_SOURCE_FIRST_HAND) {
		f.cfg.Window.Note(ns)
	}
	changed := max(ns.ChangedEpoch, t.Ring[vnode].ChangedEpoch)
	if mutant.On("not-owner-accepted") {
		changed = ns.ChangedEpoch
	}
	if c.GetEpoch() < changed && !mutant.On("stale-epoch-accepted") {
		return f.refuse(kverror.ReasonStaleEpoch, "namespace %s or vnode %d changed in epoch %s, but the call was made for epoch %s",
			ns.Name, vnode, topology.EpochString(changed), topology.EpochString(c.GetEpoch()))
	}
	for i, s := range t.Slots(vnode, ns.Wide()) {
		slot := t.Ring[vnode].Slots[i]
		if want != toWrite && slot.Phase == topology.WriteNewReadNone && slot.Node == f.cfg.Self {
			return nil // it was taken for dead, and the newcomer copies what it has
		}
		writes := s.Write[0] == f.cfg.Self || s.Write[1] == f.cfg.Self
		reads := s.Read == f.cfg.Self && (i < ns.N || want == toCompare)
		if want != toRead && writes || want != toWrite && reads {
			since := uint64(0)
			if slot.Incoming == f.cfg.Self {
				since = slot.Since
			}
			if ns.Change == topology.Widening && i == ns.Wide()-1 {
				since = ns.Since // a slot that the namespace did not use before is filled, too
			}
			if since != 0 && !f.cfg.Open(namespace, vnode, since) {
				return f.notReady(vnode)
			}
			return nil
		}
	}
	if copied, ok := t.Copy(vnode, namespace, f.cfg.Self); ok && want != toRead {
		if copied.State == topology.Filling && !f.cfg.Open(namespace, vnode, copied.Since) {
			return f.notReady(vnode)
		}
		return nil
	}
	if mutant.On("not-owner-accepted") {
		return nil
	}
	return f.refuse(kverror.ReasonNotOwner, "%s is no replica of vnode %d in epoch %s", t.NodeName(f.cfg.Self), vnode, topology.EpochString(t.Epoch))
}

func (f *frame) notReady(vnode uint32) error {
	t := f.topology
	return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "%s is not accepting records for vnode %d yet: the other replicas must apply epoch %s first",
		t.NodeName(f.cfg.Self), vnode, topology.EpochString(t.Ring[vnode].ChangedEpoch))
}

// refuse returns the error of a call that does not fit the topology of this node.
func (f *frame) refuse(reason, format string, args ...any) error {
	e := kverror.Errorf(codes.FailedPrecondition, reason, format, args...)
	e.Epoch = f.topology.Epoch
	return e
}
