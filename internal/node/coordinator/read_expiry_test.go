package coordinator_test

import (
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// apart runs a test with three nodes. The clock of the first is 200 ms ahead, that of the second 200 ms behind.
func apart(t *testing.T, test func(t *testing.T, c *cluster, ahead, behind, other *node)) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].offset.Store(200)
		c.nodes[1].offset.Store(-200)
		test(t, c, c.nodes[0], c.nodes[1], c.nodes[2])
	})
}

// expiring writes values that expire in a second, and returns when they have by the clock of the node that is ahead.
func (n *node) expiring(keys ...string) {
	n.c.t.Helper()
	for _, key := range keys {
		if _, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte(key), Value: []byte("v"), TtlMs: 1000}); err != nil {
			n.c.t.Fatal(err)
		}
	}
	time.Sleep(801 * time.Millisecond)
}

// What has expired for a client has expired for all later ones, whichever node they ask, and in whichever way.
func TestExpiredForOneIsExpiredForAll(t *testing.T) {
	apart(t, func(t *testing.T, _ *cluster, ahead, behind, other *node) {
		other.expiring("a", "b", "c", "d", "e")
		behind.wantValue("a", "v") // nobody has been told anything else
		for _, key := range []string{"b", "c", "d"} {
			ahead.wantValue(key, "")
		}
		behind.wantValue("b", "")
		if keys, _ := behind.scanAll(&kvv1.ScanRequest{Prefix: []byte("c")}); len(keys) > 0 {
			t.Errorf("a scan finds %v", keys)
		}
		_, err := other.setTTL("d", time.Hour)
		wantError(t, err, codes.NotFound, kverror.ReasonKeyNotFound)
	})
	apart(t, func(t *testing.T, _ *cluster, ahead, behind, other *node) {
		other.expiring("a", "b")
		if keys, _ := ahead.scanAll(&kvv1.ScanRequest{}); len(keys) > 0 {
			t.Errorf("a scan finds %v", keys)
		}
		behind.wantValue("a", "")
		behind.wantValue("b", "")
	})
}

// A read of one replica needs no others, even near an expiry.
func TestExpiryWithOneReplica(t *testing.T) {
	apart(t, func(t *testing.T, c *cluster, ahead, _, other *node) {
		other.expiring("k")
		c.set(down, 2, 3)
		got, err := ahead.get("k", func(r *kvv1.GetRequest) { r.ReadQuorum = "one" })
		if err != nil || got.GetFound() {
			t.Errorf("%v, %v", got, err)
		}
	})
}

// A key that is written again before its value expires always has a value.
func TestReplacedBeforeItExpires(t *testing.T) {
	apart(t, func(t *testing.T, c *cluster, ahead, _, other *node) {
		other.expiring("k")
		c.mu.Lock()
		c.ways[[2]uint64{1, 2}], c.ways[[2]uint64{1, 3}] = slowly, slowly
		c.mu.Unlock()
		time.AfterFunc(120*time.Millisecond, func() { other.mustPut("k", "new", "") })
		ahead.wantValue("k", "new")
	})
}

// While the time of the cluster is ahead of the clocks, clients are told by their clocks when a value expires, and may
// name that in a condition.
func TestExpiryForClients(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			n.clock.SetSlew(slew(time.Hour))
		}
		began := time.Now()
		r, err := c.nodes[0].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("v"), TtlMs: 60_000})
		if err != nil {
			t.Fatal(err)
		}
		got, err := c.nodes[1].get("k", nil)
		if left := time.UnixMilli(int64(got.GetExpiresAtMs())).Sub(began); err != nil || left < time.Minute || left > 64*time.Second {
			t.Fatalf("it expires in %s: %v", left, err)
		}
		same := &kvv1.Condition{When: &kvv1.Condition_Unchanged{Unchanged: &kvv1.Unchanged{Version: r.GetReceipt().GetVersion(), ExpiresAtMs: got.GetExpiresAtMs()}}}
		if _, err := c.nodes[2].putIf("k", "w", same); err != nil {
			t.Error(err)
		}
	})
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			n.clock.SetSlew(slew(time.Hour))
		}
		expires := uint64(time.Now().Add(time.Minute).UnixMilli())
		if _, err := c.nodes[0].coord.Restore(context.Background(), &kvv1.RestoreRequest{Records: []*kvv1.ScanRecord{{
			Key: []byte("k"), Value: []byte("v"), Version: &kvv1.Version{Timestamp: 1 << 40, Incarnation: 1}, ExpiresAtMs: expires,
		}}}); err != nil {
			t.Fatal(err)
		}
		resp, err := c.nodes[1].coord.Scan(context.Background(), &kvv1.ScanRequest{})
		if err != nil || len(resp.GetRecords()) != 1 || resp.GetRecords()[0].GetExpiresAtMs() != expires {
			t.Errorf("a restored record that expires at %d is %v, %v", expires, resp, err)
		}
	})
}

func slew(ahead time.Duration) hlc.Slew {
	return hlc.SlewFrom(time.Now().UnixMilli(), ahead.Milliseconds())
}
