package peers

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A node that was started at another address tells it to its peers, which go by it until the
// topology has a newer one.
func TestPeersFollowANodeToItsNewAddress(t *testing.T) {
	at := func(epoch uint64, address string) *topology.Topology {
		top, err := topology.FromProto(&topologyv1.Topology{
			ClusterId: "c", Epoch: epoch, Vnodes: 2, Settings: topology.DefaultSettings().Proto(),
			Nodes: []*topologyv1.Node{{Incarnation: 1, Name: "n1", Address: "n1:1"}, {Incarnation: 2, Name: "n2", Address: address}},
		})
		if err != nil {
			t.Fatal(err)
		}
		return top
	}
	nobody := rpc.Transport{Dial: func(context.Context, string) (net.Conn, error) { return nil, errors.New("nobody listens") }}
	p := New(Config{Self: 1, Cluster: "c", Address: "n1:1", Link: rpc.LinkConfig{Transport: nobody}})
	defer p.Close()
	tells := func(address string) func() {
		return func() { p.noteCaller(metadata.Pairs(mdFrom, "2", mdAddress, address)) }
	}
	for _, step := range []struct {
		what string
		do   func()
		want string
	}{
		{"the topology", func() { p.Update(at(1, "old:1")) }, "old:1"},
		{"the node has the same address", tells("old:1"), "old:1"},
		{"the node has another one", tells("new:1"), "new:1"},
		{"a topology of before", func() { p.Update(at(2, "old:1")) }, "new:1"},
		{"a topology that has it", func() { p.Update(at(3, "new:1")) }, "new:1"},
		{"a topology with a newer one", func() { p.Update(at(4, "newest:1")) }, "newest:1"},
		{"software that tells none", tells(""), "newest:1"},
	} {
		step.do()
		if got := p.Link(2).Address(); got != step.want {
			t.Errorf("%s: the link leads to %s, want %s", step.what, got, step.want)
		}
	}
}

func TestOwnReadsDoNotWaitForOwnWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		paced := make(chan struct{})
		p := New(Config{
			Self: 1, Cached: func(*replicav1.Call) *replicav1.Reply { return nil },
			Handle: func(_ context.Context, _ time.Time, calls []*replicav1.Call, reply func(*replicav1.Reply)) func() {
				return func() {
					for _, c := range calls {
						if c.GetApply() != nil {
							<-paced
						}
						reply(&replicav1.Reply{Id: c.GetId()})
					}
				}
			},
		})
		defer p.Close()
		defer close(paced)
		send := func(call *replicav1.Call) (answered bool) {
			replies := make(chan struct{}, 1)
			if err := p.Go(1, call, time.Now().Add(time.Second), func(*replicav1.Reply, error) { replies <- struct{}{} }); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			return len(replies) > 0
		}
		for range 100 {
			send(&replicav1.Call{Operation: &replicav1.Call_Apply{Apply: &replicav1.Apply{}}})
		}
		if !send(&replicav1.Call{Operation: &replicav1.Call_Read{Read: &replicav1.Read{}}}) {
			t.Error("the read waits")
		}
	})
}
