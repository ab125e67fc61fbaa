package coordinator_test

import (
	"fmt"
	"testing"

	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Otherwise the writes for the slow replica pile up until the coordinator has no memory left.
func TestALoadDoesNotOutrunASlowReplica(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		value := string(make([]byte, 4<<10))
		write := func(name string, operations int) {
			req := &kvv1.BatchRequest{}
			for i := range operations {
				req.Operations = append(req.Operations, &kvv1.BatchOperation{Key: fmt.Append(nil, name, "/", i), Value: []byte(value)})
			}
			if resp, err := c.nodes[0].coord.Batch(t.Context(), req); err != nil || resp.GetResults()[0].GetError() != nil {
				t.Fatalf("batch %s: %v, %v", name, resp, err)
			}
		}
		c.set(slowly, 3)
		if write("small", 10); c.holders("small/0", value) != 2 {
			t.Error("a small batch has waited for more than its quorum")
		}
		for i := range 12 {
			write(fmt.Sprint(i), 100)
		}
		if c.holders("0/0", value) != 3 {
			t.Error("the slow replica is more than 4 MiB behind")
		}
		c.set(hanging, 3)
		write("without the replica", 1000)
	})
}
