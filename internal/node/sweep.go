package node

import (
	"context"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/chans"
	"github.com/kvasirdb/kvasir/internal/node/storage"
)

// sweepInterval is the least time between two sweeps. A sweep checks everything that the node holds, and
// there can be several epochs a second.
const sweepInterval = time.Second

// sweep deletes the records of vnodes that have moved to other nodes, after each change of the topology,
// until ctx ends.
func (n *Node) sweep(ctx context.Context) {
	tick := time.Tick(sweepInterval)
	for swept := (*topology.Topology)(nil); ; {
		if t := n.fence.Topology(); t != swept && n.sweepUnder(t) {
			swept = t
		}
		if !chans.Await(ctx, tick) {
			return
		}
	}
}

// sweepUnder deletes the records of vnodes that this node does not own in a topology. It returns false
// if it must be tried again.
func (n *Node) sweepUnder(t *topology.Topology) bool {
	if !t.Formed() || t.Node(n.id.Incarnation) == nil {
		return true
	}
	if n.topologies.Applied() < t.Epoch {
		return false // requests under older epochs may still want it, or this node after a crash
	}
	swept, err := n.assignments.Sweep(func(p storage.Place) bool {
		// A vnode with a slot that is moving is kept: the move may be undone, or the newcomer may need the
		// records.
		t, ns := n.fence.Topology(), n.fence.Topology().NamespaceByID(p.Namespace)
		if mutant.On("no-wipe") {
			return true
		}
		if j := t.Ring[p.Vnode].Moving(); j >= 0 && t.Ring[p.Vnode].Slots[j].Node == n.id.Incarnation && mutant.On("early-sender-drop") {
			return false
		}
		return ns == nil || int(p.Vnode) >= len(t.Ring) || t.Ring[p.Vnode].Moving() >= 0 || t.Holds(n.id.Incarnation, p.Vnode, ns)
	})
	if err != nil {
		n.cfg.Logger.Error("cannot delete the records of vnodes that have moved to other nodes", "err", err)
		return false
	}
	if len(swept) > 0 {
		n.cfg.Logger.Info("deleted the records of vnodes that have moved to other nodes", "places", len(swept), "epoch", topology.EpochString(t.Epoch))
	}
	return true
}
