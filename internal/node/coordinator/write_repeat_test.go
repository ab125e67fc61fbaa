package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// repeatedCalls are the writes that a client can repeat. Each writes the key k, and returns the version.
var repeatedCalls = map[string]func(n *node, since uint64, again bool) (*kvv1.Version, error){
	"put": func(n *node, since uint64, again bool) (*kvv1.Version, error) {
		resp, err := n.coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte("mine"), TtlMs: 3_600_000, Since: since, Again: again})
		return resp.GetReceipt().GetVersion(), err
	},
	"delete": func(n *node, since uint64, again bool) (*kvv1.Version, error) {
		resp, err := n.coord.Delete(context.Background(), &kvv1.DeleteRequest{Key: []byte("k"), Since: since, Again: again})
		return resp.GetReceipt().GetVersion(), err
	},
	"new TTL": func(n *node, since uint64, again bool) (*kvv1.Version, error) {
		resp, err := n.coord.SetTTL(context.Background(), &kvv1.SetTTLRequest{Key: []byte("k"), TtlMs: 3_600_000, Since: since, Again: again})
		return resp.GetReceipt().GetVersion(), err
	},
	"batch": func(n *node, since uint64, again bool) (*kvv1.Version, error) {
		ops := []*kvv1.BatchOperation{{Key: []byte("k"), Value: []byte("mine")}}
		for i := range 3 * vnodes {
			ops = append(ops, &kvv1.BatchOperation{Key: fmt.Append(nil, "other", i), Value: []byte("v"), Delete: i%2 == 0})
		}
		resp, err := n.coord.Batch(context.Background(), &kvv1.BatchRequest{Operations: ops, Since: since, Again: again})
		if err != nil {
			return nil, err
		}
		for _, other := range resp.GetResults()[1:] {
			if other.GetError() != nil || other.GetVersion() == nil {
				n.c.t.Errorf("an operation on a key with one writer: %v", other)
			}
		}
		if e := kverror.FromProto(resp.GetResults()[0].GetError()); e != nil {
			return nil, e
		}
		return resp.GetResults()[0].GetVersion(), nil
	},
}

// withEachRepeatedCall runs a test after k has got an older value.
func withEachRepeatedCall(t *testing.T, change func(*topology.NamespaceSettings), test func(t *testing.T, c *cluster, call func(n *node, again bool) (*kvv1.Version, error))) {
	for name, call := range repeatedCalls {
		t.Run(name, func(t *testing.T) {
			run(t, 3, change, func(t *testing.T, c *cluster) {
				since := c.nodes[0].mustPut("k", "older", "all").GetVersion().GetTimestamp()
				time.Sleep(time.Millisecond)
				test(t, c, func(n *node, again bool) (*kvv1.Version, error) { return call(n, since, again) })
			})
		})
	}
}

func TestARepeatKeepsTheVersionOfItsFirstTry(t *testing.T) {
	withEachRepeatedCall(t, nil, func(t *testing.T, c *cluster, call func(*node, bool) (*kvv1.Version, error)) {
		first, err := call(c.nodes[0], false)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c.set(down, 1)
		second, err := call(c.nodes[1], true)
		if err != nil || second.String() != first.String() {
			t.Errorf("the first try has %v, the repeat %v: %v", first, second, err)
		}
	})
}

func TestARepeatFindsAChangeOfTheSameMillisecond(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		call := repeatedCalls["new TTL"]
		since := c.nodes[0].mustPut("k", "v", "all").GetVersion().GetTimestamp()
		first, err := call(c.nodes[0], since, false)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if second, err := call(c.nodes[1], since, true); err != nil || second.String() != first.String() {
			t.Errorf("the first try has %v, the repeat %v: %v", first, second, err)
		}
	})
}

func TestARepeatLeavesALaterWrite(t *testing.T) {
	withEachRepeatedCall(t, nil, func(t *testing.T, c *cluster, call func(*node, bool) (*kvv1.Version, error)) {
		if _, err := call(c.nodes[0], false); err != nil {
			t.Fatal(err)
		}
		later := c.nodes[2].mustPut("k", "later", "").GetVersion()
		time.Sleep(time.Second)
		_, err := call(c.nodes[1], true)
		if e := wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown); e.Details["final"] != "true" {
			t.Errorf("the error is not final: %v", e.Details)
		}
		if now := c.nodes[0].wantValue("k", "later").GetVersion(); now.String() != later.String() {
			t.Errorf("the later write had %v, and has %v", later, now)
		}
	})
}

func TestARepeatWritesIfTheFirstTryIsLost(t *testing.T) {
	weak := func(s *topology.NamespaceSettings) { s.W, s.R = ptr("1"), ptr("1") }
	for _, change := range []func(*topology.NamespaceSettings){nil, weak} {
		withEachRepeatedCall(t, change, func(t *testing.T, c *cluster, call func(*node, bool) (*kvv1.Version, error)) {
			older := c.nodes[1].own("k").Version
			c.set(down, 1)
			if _, err := call(c.nodes[1], true); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			if now := c.nodes[2].own("k").Version; now.Compare(older) <= 0 {
				t.Errorf("the key had %s, and has %s", older, now)
			}
		})
	}
}

// The repeat has read the key, and is slow to write it. A write that begins now, through a node whose clock is behind, stays.
func TestAWriteBetweenTheReadAndTheWriteOfARepeatStays(t *testing.T) {
	run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		repeating, behind := c.nodes[3], c.nodes[0]
		repeating.offset.Store(240)
		c.mu.Lock()
		for _, replica := range []uint64{1, 2, 3} {
			c.ways[[2]uint64{repeating.id, replica}] = slowly
		}
		c.mu.Unlock()
		since := uint64(hlc.At(time.Now().UnixMilli()))
		done := make(chan error)
		go func() {
			_, err := repeatedCalls["put"](repeating, since, true)
			done <- err
		}()
		time.Sleep(150 * time.Millisecond)
		behind.mustPut("k", "later", "")
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		behind.wantValue("k", "later")
	})
}

func TestAWriteIsLaterThanItsSince(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		since := uint64(hlc.At(time.Now().UnixMilli() + 200))
		if v, err := repeatedCalls["put"](c.nodes[0], since, false); err != nil || v.GetTimestamp() <= since {
			t.Errorf("since is %d, the version %v: %v", since, v, err)
		}
		_, err := repeatedCalls["put"](c.nodes[0], uint64(hlc.At(time.Now().UnixMilli()+60_000)), false)
		wantError(t, err, codes.Unavailable, kverror.ReasonClockSkew)
	})
}

func TestARepeatWritesNothingAfterAConversion(t *testing.T) {
	run(t, 3, func(s *topology.NamespaceSettings) { s.Conditional = ptr(true) }, func(t *testing.T, c *cluster) {
		c.nodes[0].mustPut("k", "later", "")
		for _, name := range []string{"put", "delete", "new TTL", "batch"} {
			_, err := repeatedCalls[name](c.nodes[1], 1, true)
			wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		}
		c.nodes[0].wantValue("k", "later")
	})
}
