package sim_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/node/peers"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// commitDelay is how long a secondary waits for its writes in withSlowSecondary.
const commitDelay = 3 * time.Second

// disturbSteps delays the Commit steps that a coordinator sends to the third shard. It also loses the programs whose home is the second one,
// so the node that a client has sent them to becomes a second coordinator.
func disturbSteps(send peers.Send) peers.Send {
	return func(to uint64, call *replicav1.Call, deadline time.Time, done func(*replicav1.Reply, error)) error {
		change := call.GetPropose().GetChange()
		shard := string(partition.OfHead(change.GetKey()))
		if bytes.Equal(call.GetPropose().GetRegister(), partition.CoordinatorKey) && shard == "1" {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonLinkBroken, "the connection broke")
		}
		if caspaxos.Step(change.GetStep()) != caspaxos.Resolve || shard != "2" {
			return send(to, call, deadline, done)
		}
		call = proto.CloneOf(call)
		time.AfterFunc(commitDelay, func() {
			if err := send(to, call, deadline, done); err != nil {
				done(nil, err)
			}
		})
		return nil
	}
}

// withSlowSecondary runs a test on a namespace with the keys b, c and a in its three shards, which have different proposers. The proposer of b
// coordinates. So a transaction that begins with b is answered at once, and the shard of a stays locked for commitDelay.
func withSlowSecondary(t *testing.T, test func(t *testing.T, w *sim.World, c *client.Client)) {
	cfg := sim.Config{Seed: 1, Nodes: 3, Orchestrators: 1, Redis: true, Node: func(n *node.Config) { n.Seams.Intercept = disturbSteps }}
	world(t, cfg, func(t *testing.T, w *sim.World) {
		settings := sim.OnePartition()
		settings.Partition = new("shards:3")
		if _, err := create(w.Control("node1"), "app", settings); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		c := w.Client(client.WithNamespace("app"), client.WithTimeout(10*time.Second))
		defer c.Close()
		test(t, w, c)
	})
}

func setAcrossShards(w *sim.World, node string, keys ...string) (reply string, _ error) {
	conn := w.Redis(node)
	defer conn.Close()
	if _, err := conn.Do("select", "app"); err != nil {
		return "", err
	}
	command := []string{"mset"}
	for _, key := range keys {
		command = append(command, key, "new")
	}
	return conn.Do(command...)
}

// commitAtPrimary sets b and a, and returns while the shard of a still lacks its write.
func commitAtPrimary(t *testing.T, w *sim.World) {
	t.Helper()
	began := time.Now()
	reply, err := setAcrossShards(w, "node1", "b", "a")
	if took := time.Since(began); reply != "+OK\r\n" || took >= commitDelay { // the time is virtual
		t.Fatalf("MSET: %q, %v after %s", reply, err, took)
	}
}

func TestAReadWaitsForALockedShard(t *testing.T) {
	withSlowSecondary(t, func(t *testing.T, w *sim.World, c *client.Client) {
		commitAtPrimary(t, w)
		if got, err := c.Get(t.Context(), []byte("a")); string(got.Value) != "new" {
			t.Errorf("get: %q, %v", got.Value, err)
		}
	})
}

func TestASnapshotHasTheWritesOfALockedSecondary(t *testing.T) {
	withSlowSecondary(t, func(t *testing.T, w *sim.World, c *client.Client) {
		commitAtPrimary(t, w)
		found := ""
		for rec, err := range c.Scan(t.Context(), client.Range{}) {
			if err != nil {
				t.Fatal(err)
			}
			found += string(rec.Key)
		}
		if found != "ab" {
			t.Errorf("a scan finds the keys %q", found)
		}
	})
}

func TestAWatchWaitsForALockedSecondary(t *testing.T) {
	withSlowSecondary(t, func(t *testing.T, w *sim.World, c *client.Client) {
		began := time.Now()
		commitAtPrimary(t, w)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var writes []client.Change
		for change, err := range c.Watch(ctx, client.Range{}, client.InOrder(), client.FromTime(began), client.NoList()) {
			if err != nil {
				t.Fatal(err)
			}
			if change.Kind != client.Watermark {
				writes = append(writes, change)
			}
			if len(writes) == 2 {
				break
			}
		}
		if len(writes) != 2 || writes[0].Timestamp != writes[1].Timestamp {
			t.Errorf("the watch has %+v", writes)
		}
	})
}

// The transaction of a second coordinator locks the shard of c, and then finds that of a locked.
func TestATransactionThatWaitsForAShardFreesItsOthers(t *testing.T) {
	withSlowSecondary(t, func(t *testing.T, w *sim.World, c *client.Client) {
		top := agreedTopology(t, w.Control("node1"))
		second := top.NodeName(top.Proposers(top.Namespace("app"), []byte("c"))[0].Read) // its own shard is its primary
		commitAtPrimary(t, w)
		replied := make(chan string)
		go func() {
			reply, _ := setAcrossShards(w, second, "c", "a")
			replied <- reply
		}()
		time.Sleep(50 * time.Millisecond)
		began := time.Now()
		_, err := c.Put(t.Context(), []byte("c"), []byte("alone"))
		if took := time.Since(began); err != nil || took > commitDelay/2 { // the time is virtual
			t.Errorf("a put has taken %s: %v", took, err)
		}
		if reply := <-replied; reply != "+OK\r\n" {
			t.Errorf("the transaction that has waited: %q", reply)
		}
	})
}
