package topowatch

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"

	"google.golang.org/grpc"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// server sends one message to those that watch, and another one to those that fetch.
type server struct {
	topologyv1.UnimplementedTopologyServiceServer
	watched *topologyv1.WatchTopologyResponse
	asked   chan *topologyv1.GetTopologyRequest
	answer  *topologyv1.GetTopologyResponse
}

func (s *server) GetTopology(_ context.Context, r *topologyv1.GetTopologyRequest) (*topologyv1.GetTopologyResponse, error) {
	s.asked <- r
	return s.answer, nil
}

func (s *server) WatchTopology(_ *topologyv1.WatchTopologyRequest, out grpc.ServerStreamingServer[topologyv1.WatchTopologyResponse]) error {
	return out.Send(s.watched)
}

// A follower fetches the whole topology when a change was made for another one than it has.
func TestWholeTopologyIsFetched(t *testing.T) {
	of := func(epoch uint64) *topology.Topology {
		top, err := topology.FromProto(&topologyv1.Topology{
			ClusterId: "c", Epoch: epoch, Vnodes: 2, Settings: topology.DefaultSettings().Proto(),
			Nodes: []*topologyv1.Node{{Incarnation: epoch, Name: "n"}},
		})
		if err != nil {
			t.Fatal(err)
		}
		return top
	}
	for name, tc := range map[string]struct {
		watched *topologyv1.TopologyDelta
		asks    bool
	}{
		"it fits":     {topology.Diff(of(5), of(7)), false},
		"of another":  {topology.Diff(of(4), of(7)), true},
		"of a future": {topology.Diff(of(6), of(7)), true},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			s := &server{
				watched: &topologyv1.WatchTopologyResponse{Delta: tc.watched}, asked: make(chan *topologyv1.GetTopologyRequest, 1),
				answer: &topologyv1.GetTopologyResponse{Topology: of(7).Proto()},
			}
			g := grpc.NewServer()
			topologyv1.RegisterTopologyServiceServer(g, s)
			go g.Serve(l)
			defer g.Stop()
			refetched := false
			f := Watcher{Transport: rpc.Transport{Dial: rpc.NetDialer}, ClusterID: "c", Refetched: func(_ string, known, whole *topology.Topology) {
				refetched = known.Epoch == 5 && whole.Epoch == 7
			}}
			var got *topology.Topology
			err = f.Watch(t.Context(), l.Addr().String(), of(5), func(_ context.Context, u Update) error { got = u.Topology; return nil })
			if !errors.Is(err, io.EOF) {
				t.Fatal(err)
			}
			if got.Epoch != 7 || got.Node(7) == nil || got.Node(5) != nil {
				t.Errorf("the follower has %v", got.Proto())
			}
			select {
			case r := <-s.asked:
				if !tc.asks || r.GetKnownEpoch() != 0 || r.GetClusterId() != "c" {
					t.Errorf("it asked for %v", r)
				}
			default:
				if tc.asks {
					t.Error("it did not ask")
				}
			}
			if refetched != tc.asks {
				t.Errorf("told of a whole topology: %v", refetched)
			}
			s.answer = &topologyv1.GetTopologyResponse{Delta: topology.Diff(of(5), of(6))}
			if got, err := f.Fetch(t.Context(), l.Addr().String(), of(5)); err != nil || got.Epoch != 6 {
				t.Errorf("a fetch leads to %v, %v", got, err)
			}
			if r := <-s.asked; r.GetKnownEpoch() != 5 {
				t.Errorf("a fetch asked for %v", r)
			}
		})
	}
}
