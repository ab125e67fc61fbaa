// Package topowatch keeps a copy of the topology up to date: it watches one of the servers that have it, and fails over to
// another. Clients watch nodes, and nodes watch orchestrators. The caller decides whether to apply a topology, and what to
// use it for.
package topowatch

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Update is what a watched server has sent.
type Update struct {
	// From is the address of the server.
	From string
	// Topology is the newest one that the server has sent on this connection.
	Topology *topology.Topology
	// Check is not nil if the server has nothing newer: a delta with the checksum of what it has.
	Check *topologyv1.TopologyDelta
	// Health is what the server says of the nodes, by incarnation.
	Health map[uint64]*topologyv1.NodeHealth
}

// Watcher watches the topology of one cluster.
type Watcher struct {
	Transport rpc.Transport
	// ClusterID is sent with each request, so that servers of other clusters refuse it. It may be
	// empty while the cluster is not known.
	ClusterID string
	// Refetched, if not nil, is told that a server sent a change of another topology than known, so
	// that the whole was fetched.
	Refetched func(address string, known, whole *topology.Topology)
}

const (
	// silence is how long a watched server may send nothing. It sends something every 2 s.
	silence = 6 * time.Second
	// nextPause is the time between two servers, roundPause the time after the last one of a round has
	// failed.
	nextPause, roundPause = 20 * time.Millisecond, 500 * time.Millisecond
)

// Run watches one server after the other until ctx ends. addresses returns the servers, the best one
// first, and current the topology in use. take is called with each update, and left with the reason
// why a server is no longer watched. An error of take makes it leave the server.
func (f Watcher) Run(ctx context.Context, addresses func() []string, current func() *topology.Topology, take func(context.Context, Update) error, left func(address string, err error)) {
	for i := 0; ctx.Err() == nil; i++ {
		all := addresses()
		address := all[i%len(all)]
		err := f.Watch(ctx, address, current(), take)
		left(address, err)
		pause := nextPause
		if (i+1)%len(all) == 0 {
			pause = roundPause
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
	}
}

// Watch watches one server until that fails, or take does. The server sends what differs from known.
func (f Watcher) Watch(ctx context.Context, address string, known *topology.Topology, take func(context.Context, Update) error) error {
	cc, err := f.Transport.NewConn(address)
	if err != nil {
		return err
	}
	defer cc.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silent := time.AfterFunc(silence, cancel)
	defer silent.Stop()
	stream, err := topologyv1.NewTopologyServiceClient(cc).WatchTopology(ctx, &topologyv1.WatchTopologyRequest{ClusterId: f.ClusterID, KnownEpoch: known.Epoch})
	if err != nil {
		return err
	}
	// Each change is one of the topology that this server has sent last, even if a newer one has come
	// from elsewhere since.
	u := Update{From: address, Topology: known}
	for {
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		silent.Reset(silence)
		if u.Topology, err = f.updated(ctx, address, u.Topology, resp); err != nil {
			return err
		}
		u.Check, u.Health = resp.GetDelta(), topology.HealthAfter(u.Health, resp.GetHealth(), u.Topology)
		if err := take(ctx, u); err != nil {
			return err
		}
	}
}

// Fetch asks one server for its topology, and returns known if that is as new. The server sends what
// differs from known, or the whole if known is empty.
func (f Watcher) Fetch(ctx context.Context, address string, known *topology.Topology) (*topology.Topology, error) {
	cc, err := f.Transport.NewConn(address)
	if err != nil {
		return nil, err
	}
	defer cc.Close()
	return f.FetchOver(ctx, cc, address, known)
}

// FetchOver is Fetch over a connection that the caller has to the server.
func (f Watcher) FetchOver(ctx context.Context, cc *grpc.ClientConn, address string, known *topology.Topology) (*topology.Topology, error) {
	resp, err := topologyv1.NewTopologyServiceClient(cc).GetTopology(ctx, &topologyv1.GetTopologyRequest{ClusterId: f.ClusterID, KnownEpoch: known.Epoch})
	if err != nil {
		return nil, err
	}
	return f.updated(ctx, address, known, resp)
}

// updated returns the topology that a message makes of known. It fetches the whole if the message
// was made for another topology.
func (f Watcher) updated(ctx context.Context, address string, known *topology.Topology, m topology.Updating) (*topology.Topology, error) {
	t, err := topology.Updated(known, m)
	if !errors.Is(err, topology.ErrOtherBase) {
		return t, err
	}
	if t, err = f.Fetch(ctx, address, &topology.Topology{}); err == nil && f.Refetched != nil {
		f.Refetched(address, known, t)
	}
	return t, err
}
