package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A refresh and the watch take in topologies at once, in any order.
func TestTopologyOnlyGoesForward(t *testing.T) {
	const last = 200
	c := &Client{}
	c.view.Store(&view{topology: &topology.Topology{}})
	var learning sync.WaitGroup
	for epoch := uint64(1); epoch <= last; epoch++ {
		learning.Go(func() {
			c.advance(&topology.Topology{Epoch: epoch}, nil)
			if got := c.view.Load().topology.Epoch; got < epoch {
				t.Errorf("epoch %d after %d was taken in", got, epoch)
			}
		})
		learning.Go(func() { c.advance(nil, map[uint64]bool{1: true}) })
	}
	learning.Wait()
	if v := c.view.Load(); v.topology.Epoch != last || !v.unhealthy[1] {
		t.Errorf("epoch %d, unhealthy %v", v.topology.Epoch, v.unhealthy)
	}
}

// A node that is cut off from the others takes them for unhealthy. A client that it
// still reaches must not avoid those for that.
func TestClientLeavesTheOpinionOfACutOffNode(t *testing.T) {
	health := func(nodes int, unhealthy ...uint64) []*topologyv1.NodeHealth {
		var r []*topologyv1.NodeHealth
		for i := range uint64(nodes) {
			r = append(r, &topologyv1.NodeHealth{Incarnation: i + 1, State: topologyv1.NodeHealth_STATE_HEALTHY})
		}
		for _, u := range unhealthy {
			r[u-1].State = topologyv1.NodeHealth_STATE_UNHEALTHY
		}
		return r
	}
	// #7 to #9 are reporting nodes.
	pb := &topologyv1.Topology{ClusterId: "c", Epoch: 1, Vnodes: 16, FoundingNodes: 1, Settings: topology.DefaultSettings().Proto()}
	for i := uint64(1); i < 10; i++ {
		n := &topologyv1.Node{Incarnation: i, Name: fmt.Sprint("n", i), Role: topologyv1.Role_ROLE_DATA}
		if i >= 7 {
			n.Role = topologyv1.Role_ROLE_REPORTING
		}
		pb.Nodes = append(pb.Nodes, n)
	}
	top, err := topology.FromProto(pb)
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		name   string
		answer []*topologyv1.NodeHealth
		left   bool
	}{
		{"all is well", health(5), false},
		{"two are gone", health(5, 2, 4), false},
		{"most are gone", health(5, 2, 4, 5), true},
		{"half are gone", health(4, 2, 4), true},
		{"one of two is gone", health(2, 2), false},
		{"the reporting nodes are gone", health(9, 2, 7, 8, 9), false},
		{"all but the reporting nodes are gone", health(9, 2, 3, 4), true},
	} {
		c := &Client{}
		c.view.Store(&view{topology: top, unhealthy: map[uint64]bool{1: true}})
		err := c.applyUpdate(top, topology.HealthAfter(nil, tc.answer, top))
		if left := errors.Is(err, errCutOff); left != tc.left || !left && err != nil {
			t.Errorf("%s: %v", tc.name, err)
		}
		if kept := c.view.Load().unhealthy[1]; kept != tc.left {
			t.Errorf("%s: the old opinion was kept: %v", tc.name, kept)
		}
	}
}

// What an endpoint says that is none of the cluster's data nodes hides nothing that these say.
func TestWhatTellsMore(t *testing.T) {
	last := 0
	for _, reason := range []string{kverror.ReasonWrongPeer, kverror.ReasonNotReady, kverror.ReasonNotEnoughReplicas} {
		if now := errorRank(kverror.Errorf(codes.Unavailable, reason, "no")); now <= last {
			t.Errorf("%s tells no more than what comes before", reason)
		} else {
			last = now
		}
	}
	if errorRank(kverror.AsError(context.DeadlineExceeded)) >= last {
		t.Error("a request that runs out of time forgets why its earlier attempts failed")
	}
}

// A node that says it does not serve is asked after all others for a while: it refuses at
// once, so it has the fewest calls under way.
func TestNodesThatDoNotServeAreAvoided(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for reason, want := range map[string]time.Duration{kverror.ReasonStopping: avoidFor, kverror.ReasonNotReady: avoidFor, kverror.ReasonTooShort: avoidFor, kverror.ReasonOverloaded: 50 * time.Millisecond, kverror.ReasonNotEnoughReplicas: 0} {
			c := &Client{}
			e := kverror.Errorf(codes.Unavailable, reason, "no")
			e.RetryAfter = 50 * time.Millisecond
			c.avoid("a:1", e)
			if c.avoids("b:1") {
				t.Errorf("%s: another node is avoided", reason)
			}
			if want > 0 {
				time.Sleep(want - time.Millisecond)
				if !c.avoids("a:1") {
					t.Errorf("%s: it is not avoided for %s", reason, want)
				}
				time.Sleep(2 * time.Millisecond)
			}
			if c.avoids("a:1") {
				t.Errorf("%s: it is avoided longer than %s", reason, want)
			}
		}
	})
}
