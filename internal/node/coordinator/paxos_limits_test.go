package coordinator_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// withLargeRows is withPartitions with the default memtables of a node, and a fourth node that is no replica. With small memtables, a store
// delays each large write by up to a second, depending on how its compactions were scheduled.
func withLargeRows(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	runWithMemTables(t, 32<<20, 4, func(s *topology.NamespaceSettings) { conditional(s); byPrefix(s); s.N = ptr(3) }, func(t *testing.T, c *cluster) {
		c.place(1, 2, 3)
		c.publish()
		test(t, c)
	})
}

func appendOf(key string) *operation {
	return &operation{Key: []byte(key), Value: []byte("y"), Append: true}
}

// plantLarge stores a value at the first two nodes, and takes the third one down.
func (c *cluster) plantLarge(key string, sizeBytes int) {
	rec := rowAt(ago(time.Second), strings.Repeat("x", sizeBytes))
	c.nodes[0].plant(key, rec)
	c.nodes[1].plant(key, rec)
	c.set(down, 3)
}

func TestASmallCommitOfLargeValues(t *testing.T) {
	withLargeRows(t, func(t *testing.T, c *cluster) {
		var ops []*operation
		for i := range 9 {
			c.plantLarge(fmt.Sprint("p/", i), 1_000_000)
			ops = append(ops, appendOf(fmt.Sprint("p/", i)))
		}
		for _, n := range c.nodes[:2] {
			_, err := n.commit(ops...)
			wantError(t, err, codes.FailedPrecondition, kverror.ReasonValueTooLong)
		}
		if size := c.nodes[1].mustCommit(ops[0]).GetNumbers()[0]; size != 1_000_001 {
			t.Errorf("the value has %d bytes after one append", size)
		}
	})
}

func TestTheLargestValuesInTransactions(t *testing.T) {
	slow.Test(t)
	withLargeRows(t, func(t *testing.T, c *cluster) {
		settings := topology.DefaultSettings()
		settings.MaxValueBytes, settings.MaxBatchBytes = topology.HardMaxValue, topology.HardMaxBatch
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: settings.Proto()}}})
		c.publish()
		c.plantLarge("p/a", topology.HardMaxValue-10)
		c.plantLarge("p/b", topology.HardMaxValue-10)
		_, err := c.nodes[1].commit(appendOf("p/a"), appendOf("p/b"))
		wantError(t, err, codes.FailedPrecondition, kverror.ReasonValueTooLong)
		c.nodes[1].mustCommit(appendOf("p/a"), putOf("p/c", "v"))
	})
}

// Each step needs a round and a flush of its own, so on this line the transaction cannot finish in time.
func TestWritesPassATransactionOfManyLargeValues(t *testing.T) {
	slow.Test(t)
	withLargeRows(t, func(t *testing.T, c *cluster) {
		ops := []*operation{appendOf("q/a")}
		for i := range 52 {
			c.plantLarge(fmt.Sprint("p/", i), 1_000_000)
			ops = append(ops, appendOf(fmt.Sprint("p/", i)))
		}
		c.set(slowly, 2)
		var all sync.WaitGroup
		all.Go(func() { _, _ = c.nodes[0].commit(ops...) })
		for i := range 10 {
			time.Sleep(time.Second)
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				if _, err := c.nodes[0].coord.Put(ctx, &kvv1.PutRequest{Key: []byte("p/small")}); err != nil {
					t.Errorf("put %d: %v", i, err)
				}
			})
		}
		all.Wait()
	})
}

// The values stand for locked rows, which have an old and a new value of up to 16 MiB.
func TestALargeHeadAndALargeRowAreNotInOneReply(t *testing.T) {
	slow.Test(t)
	for name, request := range map[string]func(*testing.T, *node){
		"scan": func(t *testing.T, n *node) {
			if keys, _ := n.scanAll(&kvv1.ScanRequest{Prefix: []byte("p/")}); strings.Join(keys, " ") != "p/a p/b" {
				t.Errorf("the scan has %q", keys)
			}
		},
		"prepare": func(t *testing.T, n *node) { // a traced write is not passed on
			if _, err := n.coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte("p/a"), Trace: true}); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withLargeRows(t, func(t *testing.T, c *cluster) {
				c.plantLarge("p/a", 25<<20)
				head := headAt(ago(time.Millisecond), strings.Repeat("x", 25<<20), "p/b")
				c.nodes[0].plant(headOfP, head)
				c.nodes[1].plant(headOfP, head)
				request(t, c.nodes[3])
			})
		})
	}
}

// The stale rows of the proposer lead a program to five large rows, of which it needs none.
func TestARoundFetchesFewStaleRows(t *testing.T) {
	slow.Test(t)
	withLargeRows(t, func(t *testing.T, c *cluster) {
		c.set(down, 3)
		for i := range 6 {
			key, value := fmt.Sprint("p/", i), "p/end"
			if i > 0 {
				value = strings.Repeat("x", 8<<20)
			}
			c.nodes[0].plant(key, rowAt(ago(time.Minute), fmt.Sprint("p/", i+1)))
			c.nodes[1].plant(key, rowAt(ago(time.Second), value))
		}
		last, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), [][]byte{[]byte("p/end")}, []byte("p/0"), 1, true)
		if fetched := c.nodes[0].receivedBytes.Load() >> 20; string(last) != "p/end" || fetched != 32 {
			t.Errorf("the links end at %.10q after %d MiB, %v", last, fetched, err)
		}
	})
}

// No request can write such a row. It stands for the bytes that limits do not count, such as the ledgers of many rows.
func TestAHeadThatCannotBeSentIsNotProposed(t *testing.T) {
	slow.Test(t)
	withLargeRows(t, func(t *testing.T, c *cluster) {
		c.plantLarge("p/a", 41<<20)
		_, err := c.nodes[0].coord.SetTTL(t.Context(), &kvv1.SetTTLRequest{Key: []byte("p/a"), TtlMs: 60_000})
		if wantError(t, err, codes.FailedPrecondition, kverror.ReasonValueTooLong); c.nodes[0].own(headOfP) != nil {
			t.Error("the proposer's replica has accepted the head")
		}
		c.nodes[0].mustPut("p/b", "v", "")
	})
}

func TestALargeHeadOnASlowLine(t *testing.T) {
	withLargeRows(t, func(t *testing.T, c *cluster) {
		var ops []*operation
		for i := range 7 {
			c.plantLarge(fmt.Sprint("p/", i), 1_000_000)
			ops = append(ops, appendOf(fmt.Sprint("p/", i)))
		}
		c.set(narrow, 2)
		c.nodes[0].mustCommit(ops...)
		time.Sleep(10 * time.Second) // for the flush
		c.nodes[0].mustPut("p/small", "v", "")
	})
}

func TestTheQueueOfAPartitionIsBounded(t *testing.T) {
	withLargeRows(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2, 3)
		var all sync.WaitGroup
		var refused atomic.Int64
		value := make([]byte, 1<<20)
		for range 100 {
			all.Go(func() {
				present := &kvv1.Condition{When: &kvv1.Condition_Present{Present: true}}
				_, err := c.nodes[1].coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte("p/x"), Value: value, Condition: present})
				if kverror.AsError(err).Reason == kverror.ReasonOverloaded {
					refused.Add(1)
				}
			})
		}
		time.Sleep(50 * time.Millisecond)
		c.nodes[1].mustPut("q/x", "v", "")
		if all.Wait(); refused.Load() != 100-48 {
			t.Errorf("%d of 100 puts of 1 MiB were refused, want all but 48", refused.Load())
		}
		c.nodes[1].mustPut("p/x", string(value), "")
	})
}

// The rounds of a second proposer would refuse those of the first, just when that has most to do.
func TestRepeatedRequestsDoNotBypassAFullQueue(t *testing.T) {
	withLargeRows(t, func(t *testing.T, c *cluster) {
		c.set(slowly, 2, 3)
		var all sync.WaitGroup
		value := make([]byte, 1<<20)
		for range 48 {
			all.Go(func() {
				present := &kvv1.Condition{When: &kvv1.Condition_Present{Present: true}}
				_, _ = c.nodes[1].coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte("p/x"), Value: value, Condition: present})
			})
		}
		time.Sleep(50 * time.Millisecond)
		again := &kvv1.PutRequest{Key: []byte("p/y"), Attempt: &kvv1.Attempt{RequestId: []byte("once"), Since: uint64(ago(time.Millisecond)), Again: true}}
		_, err := c.nodes[1].coord.Put(t.Context(), again)
		all.Wait()
		if e := wantError(t, err, codes.Unavailable, kverror.ReasonOutcomeUnknown); e.RetryAfter == 0 || !strings.Contains(e.Message, "overloaded") {
			t.Errorf("%v, to be repeated after %s", e, e.RetryAfter)
		}
		if _, err := c.nodes[1].coord.Put(t.Context(), again); err != nil {
			t.Error(err)
		}
	})
}

func TestTheRefusalsOfABatchFitIntoAMessage(t *testing.T) {
	slow.Test(t)
	withLargeRows(t, func(t *testing.T, c *cluster) {
		batch := &kvv1.BatchRequest{}
		for i := range 5 {
			key := fmt.Sprint("p/", i)
			c.plantLarge(key, 10<<20)
			batch.Operations = append(batch.Operations, &operation{Key: []byte(key), Condition: &kvv1.Condition{When: &kvv1.Condition_Absent{Absent: true}}})
		}
		resp, err := c.nodes[0].coord.Batch(t.Context(), batch)
		if err != nil || resp.SizeVT() > 48<<20 {
			t.Fatalf("the response has %d bytes, %v", resp.SizeVT(), err)
		}
		for i, r := range resp.GetResults() {
			if r.GetError() == nil {
				t.Errorf("operation %d was applied", i)
			}
		}
	})
}

func TestAProgramThatDeclaresTooManyKeysForAMessage(t *testing.T) {
	withLargeRows(t, func(t *testing.T, c *cluster) {
		keys, prefix := make([][]byte, 13_000), "p/"+strings.Repeat("k", 4000)
		for i := range keys {
			keys[i] = fmt.Append(nil, prefix, i)
		}
		if _, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), keys, keys[len(keys)-1], 1, true); err != nil {
			t.Errorf("the round has failed, with all its requests: %v", err)
		}
	})
}
