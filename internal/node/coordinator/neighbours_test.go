package coordinator_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestAWriteThatWaitsForItsShare(t *testing.T) {
	key, value := []byte("key"), []byte("waited")
	for name, write := range map[string]func(*node, time.Time) error{
		"put": func(n *node, startBy time.Time) error {
			ended := make(chan error, 1)
			n.coord.Coordinator.Put(n.c.t.Context(), coordinator.Limits{StartBy: startBy}, &kvv1.PutRequest{Key: key, Value: value},
				func(_ *kvv1.PutResponse, err error) { ended <- err })
			return <-ended
		},
		"batch": func(n *node, startBy time.Time) error {
			_, err := n.coord.Coordinator.Batch(n.c.t.Context(), startBy, &kvv1.BatchRequest{Operations: []*kvv1.BatchOperation{{Key: key, Value: value}}})
			return err
		},
	} {
		// The second wait lasts beyond StartBy.
		for _, wait := range []time.Duration{100 * time.Millisecond, time.Second} {
			t.Run(name+"/"+wait.String(), func(t *testing.T) {
				run(t, 3, nil, func(t *testing.T, c *cluster) {
					c.place(1, 2, 3)
					c.publish()
					began := time.Now()
					time.AfterFunc(wait, c.nodes[0].coord.FillWindow(topology.DefaultNamespace))
					time.AfterFunc(50*time.Millisecond, func() { c.nodes[1].mustPut("key", "meanwhile", "") })
					if err := write(c.nodes[0], began.Add(600*time.Millisecond)); err != nil || time.Since(began) < wait {
						t.Fatalf("after %s: %v", time.Since(began), err)
					}
					if c.metric(0, "kvasir_coordinator_overtaken_writes_total") > 0 {
						t.Error("it was overtaken, and made twice")
					}
					c.nodes[2].wantValue("key", "waited")
				})
			})
		}
	}
}

// The times are virtual.
func TestAWriteKeepsItsShareForTheSlowestReplica(t *testing.T) {
	for name, keys := range map[string]int{"put": 0, "batch": 2, "batch in slices": 2000} {
		for third, what := range map[way]string{slowly: "far", hanging: "hangs"} {
			t.Run(name+"/"+what, func(t *testing.T) {
				run(t, 3, nil, func(t *testing.T, c *cluster) {
					c.place(1, 2, 3)
					c.publish()
					c.set(near, 2)
					c.set(third, 3)
					n, batch, began := c.nodes[0], &kvv1.BatchRequest{}, time.Now()
					n.coord.FillWindow(topology.DefaultNamespace)()
					for i := range keys {
						batch.Operations = append(batch.Operations, &kvv1.BatchOperation{Key: fmt.Append(nil, i), Value: []byte("x")})
					}
					if keys == 0 {
						n.mustPut("key", "x", "")
					} else if _, err := n.coord.Coordinator.Batch(t.Context(), time.Time{}, batch); err != nil {
						t.Fatal(err)
					}
					took, answered := time.Since(began), n.coord.HeldInWindow(topology.DefaultNamespace)
					time.Sleep(time.Millisecond)
					if later := n.coord.HeldInWindow(topology.DefaultNamespace); answered == 0 || later != 0 || took >= 100*time.Millisecond {
						t.Errorf("it is answered after %s, holds %d then, and %d after five times the time of its quorum", took, answered, later)
					}
				})
			})
		}
	}
}
