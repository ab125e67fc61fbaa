package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Of two writes of a key, one after the other, the second one stays, although its coordinator's clock is behind and its client
// knows nothing of the first.
func TestTheSecondWriteStays(t *testing.T) {
	for _, apart := range []int64{20, 100, 200} {
		run(t, 4, func(s *topology.NamespaceSettings) { s.N = ptr(3) }, func(t *testing.T, c *cluster) {
			c.nodes[0].offset.Store(apart)
			c.set(slowly, 2) // so that replicas differ in what they know
			ctx := context.Background()
			for i := range 60 {
				key := []byte(fmt.Sprint("k", i))
				first, second := c.nodes[0], c.nodes[1+i%3]
				if _, err := first.coord.Put(ctx, &kvv1.PutRequest{Key: key, Value: []byte("first")}); err != nil {
					t.Fatal(err)
				}
				var want string
				var err error
				switch i % 4 {
				case 0:
					_, err = second.coord.Delete(ctx, &kvv1.DeleteRequest{Key: key})
				case 1:
					want = "batch"
					var resp *kvv1.BatchResponse
					resp, err = second.coord.Batch(ctx, &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{
						{Key: []byte(fmt.Sprint("other", i)), Value: []byte("x")}, {Key: key, Value: []byte(want)}, {Key: []byte(fmt.Sprint("more", i)), Value: []byte("x")},
					}})
					for _, r := range resp.GetResults() {
						if r.GetError() != nil || r.GetVersion().GetTimestamp() == 0 {
							t.Errorf("result of a batch: %v", r)
						}
					}
				default:
					want = "second"
					_, err = second.coord.Put(ctx, &kvv1.PutRequest{Key: key, Value: []byte(want)})
				}
				if err != nil {
					t.Fatal(err)
				}
				second.wantValue(string(key), want)
			}
			time.Sleep(5 * time.Second) // until the replicas that are late have replied
		})
	}
}

// Writes that many clients make of one key at the same time through several nodes all succeed.
func TestManyWritersOfOneKey(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		c.nodes[0].offset.Store(50)
		c.set(near, 1, 2, 3)
		failed := make(chan error, 24)
		for i := range 24 {
			go func() {
				for j := range 20 {
					if _, err := c.nodes[(i+j)%3].coord.Put(context.Background(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte(fmt.Sprint(i, j))}); err != nil {
						failed <- err
						return
					}
				}
				failed <- nil
			}()
		}
		for range 24 {
			if err := <-failed; err != nil {
				t.Error(err)
			}
		}
	})
}
