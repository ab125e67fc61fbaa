package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/sys/pebbledir"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Values of the setting on_removed.
const (
	onRemovedExit      = "exit"
	onRemovedStartOver = "start_over"
)

// metaDiscard is set in a directory that the cluster no longer needs. The next start empties it.
const metaDiscard = "discard"

const startOverInterval = 2 * time.Second

// errStartOver ends a start whose directory has been marked with metaDiscard.
var errStartOver = errors.New("the node starts over")

// watchForRemoval has a running node start again once the orchestrators reject it. The next start decides about its directory. A node
// that waited while it runs would follow the topology, and delete the vnodes that others have taken over.
func (n *Node) watchForRemoval(run context.Context) {
	for tick := time.Tick(startOverInterval); chans.Await(run, tick); {
		if s, _ := n.state(); s == adminv1.NodeStatus_STATE_REMOVED {
			if _, _, err := n.registrar.register(run, n.id); err != nil && isRemoved(err) {
				n.markOutdated()
				return
			}
		}
	}
}

// startOver is for a start that the orchestrators have rejected. It returns errStartOver once emptying the directory cannot lose
// anything, and nil if they should be asked again.
func (n *Node) startOver(ctx context.Context) error {
	err := n.checkSafeToDiscard(ctx)
	if err == nil {
		return cmp.Or(n.store.SetMeta(metaDiscard, []byte("removed")), errStartOver)
	}
	why := "it was removed from the cluster, and keeps its data directory: " + err.Error()
	if logged := n.keepReason.Swap(&why); logged == nil || *logged != why {
		n.cfg.Logger.Warn("this node was removed from the cluster, and keeps its data directory", "reason", err)
	}
	if !chans.Await(ctx, time.After(startOverInterval)) {
		return ctx.Err()
	}
	return nil
}

// checkSafeToDiscard returns nil if no records were given up since the directory was last in use, and every replica of every vnode is
// on another node that is healthy.
func (n *Node) checkSafeToDiscard(ctx context.Context) error {
	leader := adminv1.NewControlServiceClient(leaderConn{dial: n.transport, addresses: n.registrar.orchs})
	status, err := leader.GetClusterStatus(ctx, &adminv1.GetClusterStatusRequest{})
	if err != nil {
		return err
	}
	t, err := topology.FromProto(status.GetTopology())
	if err != nil {
		return err
	}
	own := n.fence.Topology()
	used := own.Epoch
	if own.Node(n.id.Incarnation) == nil || own.Lost(n.id.Incarnation) {
		used = 0 // it has followed the topology after its removal
	}
	switch {
	case t.ClusterID != n.id.ClusterID:
		return fmt.Errorf("the orchestrators are those of cluster %s", t.ClusterID)
	case t.Epoch < own.Epoch:
		return errors.New("the orchestrators have older data than this node, so they may never have known it")
	case topology.Generation(t.Epoch) != topology.Generation(own.Epoch),
		slices.ContainsFunc(status.GetLosses(), func(l *topologyv1.Loss) bool { return l.GetEpoch() > used }):
		return errors.New("the cluster was recovered meanwhile, so the directory may have the last copy of some records; empty it yourself")
	}
	healthy := map[uint64]bool{}
	for _, o := range status.GetNodes() {
		healthy[o.GetHealth().GetIncarnation()] = o.GetHealth().GetState() == topologyv1.NodeHealth_STATE_HEALTHY
	}
	for vnode := range t.Ring {
		for _, s := range t.Slots(uint32(vnode), t.Width()) {
			if s.Read == n.id.Incarnation || !healthy[s.Read] {
				return errors.New("some vnodes lack a replica on a healthy node")
			}
		}
	}
	return nil
}

// discardIfRemoved empties the open directory if startOver has marked it, and opens it again.
func (n *Node) discardIfRemoved() error {
	if _, err := n.store.Meta(metaDiscard); errors.Is(err, storage.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	old := n.id.Incarnation
	if _, err := n.setAside(); err != nil {
		return fmt.Errorf("cannot empty the data directory: %w", err)
	}
	if err := pebbledir.ForgetAside(n.cfg.Seams.FS, n.cfg.DataDir); err != nil {
		return fmt.Errorf("cannot empty the data directory: %w", err)
	}
	n.cfg.Logger.Warn("this node was removed and other nodes have its records: it has emptied its data directory, and joins again", "incarnation", old)
	return n.readDirectory()
}
