package handoff

import (
	"context"
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// adoptPending lists the keys that are pending at the sources of a new replica. It has got their records without that knowledge, and a
// snapshot would take them as they are: see rule 1 of internal/core/snapshot/DESIGN.md.
func (f *Filler) adoptPending(ctx context.Context, t *topology.Topology, j job, ns *topology.Namespace, sources []uint64) error {
	if j.slot < 0 || t.CheckSnapshots(ns) != nil || mutant.On("pending-not-adopted") {
		return nil
	}
	for _, node := range sources {
		list := &replicav1.List{Namespace: ns.ID, Vnode: j.Vnode, Pending: true}
		reply, err := f.call(ctx, node, &replicav1.Call{Epoch: t.Epoch, Operation: &replicav1.Call_List{List: list}})
		if err == nil {
			keys := topology.Convert(reply.GetList().GetEntries(), (*replicav1.Entry).GetKey)
			err = f.cfg.Store.Pending.Adopt(storage.Place{Namespace: ns.ID, Vnode: j.Vnode}, keys)
		}
		if err != nil {
			return fmt.Errorf("adopt the pending keys of %s: %w", t.NodeName(node), err)
		}
	}
	return nil
}
