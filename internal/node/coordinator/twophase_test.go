package coordinator_test

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// withTwoShards runs a test in which the keys b and a are in two shards, each with one replica. That of b coordinates.
func withTwoShards(t *testing.T, test func(t *testing.T, c *cluster, ofB, ofA *node)) {
	settings := func(s *topology.NamespaceSettings) {
		s.Conditional, s.Partition, s.N = ptr(true), ptr("shards:2"), ptr(1)
	}
	run(t, 2, settings, func(t *testing.T, c *cluster) {
		proposer := func(key string) *node {
			return c.nodes[c.state.Topology.Proposers(c.state.Topology.Namespace("default"), []byte(key))[0].Read-1]
		}
		proposer("b").mustCommit(putBoth("old")...)
		time.Sleep(time.Second)
		defer c.set(open, 1, 2) // after a failure, too, the locks have to end
		test(t, c, proposer("b"), proposer("a"))
	})
}

func putBoth(value string) []*operation { return []*operation{putOf("b", value), putOf("a", value)} }

func TestAPrimaryStopsWhileItsSecondaryIsAway(t *testing.T) {
	withTwoShards(t, func(t *testing.T, c *cluster, primary, secondary *node) {
		c.set(slowly, secondary.id)
		time.AfterFunc(50*time.Millisecond, func() { c.set(down, primary.id, secondary.id) }) // the lock arrives, but not the commit
		primary.mustCommit(putBoth("new")...)
		time.Sleep(time.Second)

		primary.stopping.Store(true)
		stopped := make(chan struct{})
		go func() {
			primary.coord.Close()
			close(stopped)
		}()
		select {
		case <-stopped:
		case <-time.After(time.Minute): // the time is virtual
			t.Error("the primary does not stop")
		}

		primary.stopping.Store(false)
		c.set(open, primary.id, secondary.id)
		secondary.wantValue("a", "new")
		secondary.wantValue("b", "new")
		<-stopped
	})
}

// After a conversion, the old namespace has another name, and keys that may be out of date.
func TestATransactionAcrossShardsDoesNotFollowItsNamespace(t *testing.T) {
	withTwoShards(t, func(t *testing.T, c *cluster, primary, secondary *node) {
		c.set(slowly, secondary.id)
		ended := make(chan error)
		commit := func(ops ...*operation) {
			_, err := primary.commit(ops...)
			ended <- err
		}
		go commit(putBoth("new")...)
		time.Sleep(50 * time.Millisecond)
		present := &kvv1.Condition{When: &kvv1.Condition_Present{Present: true}}
		go commit(checkOf("b", present), checkOf("a", present))
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
		ns := *c.state.Topology.Namespace("default")
		ns.Name = "before"
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
		c.publish()
		wantError(t, <-ended, codes.NotFound, "NAMESPACE_NOT_FOUND")
	})
}

// The node that has passed a transaction on can fail after the reply, because of its clock or its disk. It must not say that nothing was written.
func TestASenderFailsAfterItsTransactionHasCommitted(t *testing.T) {
	settings := func(s *topology.NamespaceSettings) {
		s.Conditional, s.Partition, s.N = ptr(true), ptr("shards:2"), ptr(1)
	}
	run(t, 3, settings, func(t *testing.T, c *cluster) {
		c.place(1)
		c.publish()
		c.nodes[0].mustCommit(putBoth("old")...)
		c.nodes[2].offset.Store(-2000)
		_, err := c.nodes[2].commit(putBoth("new")...)
		c.nodes[0].wantValue("a", "new")
		if err != nil && kverror.AsError(err).Reason != kverror.ReasonOutcomeUnknown {
			t.Errorf("the transaction has taken effect, but its error is %s: %v", kverror.AsError(err).Reason, err)
		}
	})
}
