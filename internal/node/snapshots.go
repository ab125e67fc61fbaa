package node

import (
	"context"
	"errors"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/snapshot"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// overlayBytes lets a snapshot begin while a few of the largest values are being written.
const overlayBytes = 64 << 20

func (n *Node) newImages() *snapshot.Images {
	return snapshot.NewImages(snapshot.ImagesConfig{
		Self: n.id.Incarnation, Store: n.store, Clock: n.clock, Topology: n.fence.Topology, Refresh: n.refreshFrom, Refuse: n.refuse,
		OverlayBytes: overlayBytes, Metrics: n.registry,
	})
}

func (n *Node) newTaker() *snapshot.Taker {
	return snapshot.NewTaker(snapshot.TakerConfig{
		Images: n.images, Peers: n.peers,
		Decided: func(ctx context.Context, ns *topology.Namespace, register []byte) (record.Version, error) {
			return n.coordinator.DecidedVersion(ctx, ns, register)
		},
	})
}

func (n *Node) sweepImages(ctx context.Context) {
	for chans.Await(ctx, time.After(time.Second)) {
		if err := n.images.Sweep(); err != nil {
			n.cfg.Logger.Warn("cannot close old snapshots", "err", err)
		}
	}
}

func (n *Node) completeOverdue(ctx context.Context) error {
	return snapshot.RunOverdue(ctx, &n.store.Pending, func(ctx context.Context, key storage.PendingKey) (bool, error) {
		stored, err := n.store.Peek(key.Namespace, key.Vnode, key.Key)
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return false, err
		}
		key.Version = stored.Version
		return n.coordinator.CompletePending(ctx, key)
	}, n.cfg.Logger)
}
