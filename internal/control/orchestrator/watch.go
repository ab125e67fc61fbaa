package orchestrator

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// topologyService distributes the agreed topology.
type topologyService struct {
	topologyv1.UnimplementedTopologyServiceServer
	o *Orchestrator
}

const (
	// watchInterval is the longest time between two messages to a watcher.
	watchInterval = 2 * time.Second
	// watchWithoutLeader is how long a watch continues without a leader. Then the node tries the
	// next orchestrator, which may have a leader and a newer topology.
	watchWithoutLeader = 5 * time.Second
)

func (s topologyService) check(clusterID string, known uint64) (*topology.Topology, error) {
	s.o.noteCluster(clusterID)
	if err := s.o.orphaned(); err != nil {
		return nil, err
	}
	t := s.o.machine.topology()
	if t == nil {
		return nil, noLeader()
	}
	if err := s.o.removed(); err != nil {
		return nil, err
	}
	if err := s.o.superseded(known); err != nil {
		return nil, err
	}
	if clusterID != "" && clusterID != t.ClusterID {
		return nil, kverror.Errorf(codes.FailedPrecondition, kverror.ReasonWrongPeer, "this is cluster %s, not cluster %s", t.ClusterID, clusterID)
	}
	return t, nil
}

func (s topologyService) GetTopology(ctx context.Context, r *topologyv1.GetTopologyRequest) (*topologyv1.GetTopologyResponse, error) {
	t, err := s.check(r.GetClusterId(), r.GetKnownEpoch())
	if err != nil {
		return nil, err
	}
	resp := &topologyv1.GetTopologyResponse{}
	resp.Topology, resp.Delta, err = access.Update(ctx, &s.o.machine.recent, r.GetKnownEpoch(), t)
	return resp, err
}

func (s topologyService) WatchTopology(r *topologyv1.WatchTopologyRequest, stream grpc.ServerStreamingServer[topologyv1.WatchTopologyResponse]) error {
	known := r.GetKnownEpoch()
	tick := time.NewTicker(watchInterval)
	defer tick.Stop()
	led := time.Now() // when there last was a leader
	told := map[uint64]*topologyv1.NodeHealth{}
	for {
		if s.o.isCurrent() {
			led = time.Now()
		} else if time.Since(led) > watchWithoutLeader {
			return noLeader()
		}
		changed, health := s.o.machine.changed(), s.o.health.changed()
		t, err := s.check(r.GetClusterId(), known)
		if err != nil {
			return err
		}
		all := topology.Convert(t.Nodes, func(n topology.Node) *topologyv1.NodeHealth { return s.o.health.of(n.Incarnation).proto(n.Incarnation) })
		resp := &topologyv1.WatchTopologyResponse{Health: topology.HealthChanges(told, all), WallMs: uint64(s.o.cfg.Seams.WallClock())}
		if resp.Topology, resp.Delta, err = access.Update(stream.Context(), &s.o.machine.recent, known, t); err != nil {
			return err
		}
		if known == t.Epoch {
			resp.Delta = access.Seen(stream.Context(), t).Check()
		}
		known = max(known, t.Epoch)
		if err := stream.Send(resp); err != nil {
			return err
		}
		select {
		case <-stream.Context().Done():
			return stream.Context().Err()
		case <-s.o.stopping:
			return kverror.Errorf(codes.Unavailable, kverror.ReasonStopping, "the orchestrator is stopping")
		case <-changed:
		case <-health:
		case <-tick.C:
		}
	}
}
