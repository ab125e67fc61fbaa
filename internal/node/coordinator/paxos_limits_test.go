package coordinator_test

import (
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
	withPartitions(t, func(t *testing.T, c *cluster) {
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
	withPartitions(t, func(t *testing.T, c *cluster) {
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

// No request can write such a row. It stands for the bytes that limits do not count, such as the ledgers of many rows.
func TestAHeadThatCannotBeSentIsNotProposed(t *testing.T) {
	slow.Test(t)
	withPartitions(t, func(t *testing.T, c *cluster) {
		c.plantLarge("p/a", 41<<20)
		_, err := c.nodes[0].coord.SetTTL(t.Context(), &kvv1.SetTTLRequest{Key: []byte("p/a"), TtlMs: 60_000})
		if wantError(t, err, codes.FailedPrecondition, kverror.ReasonValueTooLong); c.nodes[0].own(headOfP) != nil {
			t.Error("the proposer's replica has accepted the head")
		}
		c.nodes[0].mustPut("p/b", "v", "")
	})
}

func TestALargeHeadOnASlowLine(t *testing.T) {
	withPartitions(t, func(t *testing.T, c *cluster) {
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
	withPartitions(t, func(t *testing.T, c *cluster) {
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

func TestTheRefusalsOfABatchFitIntoAMessage(t *testing.T) {
	slow.Test(t)
	withPartitions(t, func(t *testing.T, c *cluster) {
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
	withPartitions(t, func(t *testing.T, c *cluster) {
		keys, prefix := make([][]byte, 13_000), "p/"+strings.Repeat("k", 4000)
		for i := range keys {
			keys[i] = fmt.Append(nil, prefix, i)
		}
		if _, _, err := c.nodes[0].coord.Run(t.Context(), c.state.Topology.NamespaceByID(1), keys, keys[len(keys)-1], true); err != nil {
			t.Errorf("the round has failed, with all its requests: %v", err)
		}
	})
}
