package coordinator_test

import (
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
