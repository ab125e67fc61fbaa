package coordinator_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/coordinator"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A copier that was paused, and has been replaced meanwhile, must not bring back what its successor has deleted.
func TestOnlyTheCopierOfTheTermWrites(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		ns := *c.state.Topology.Namespace("default")
		ns.CopierTerm = 7
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
		c.publish()
		copyIn := func(term uint64, value string) error {
			rec := record.Record{Version: rowAt(ago(time.Second), "").Version, Kind: record.Value, Payload: []byte(value)}
			return c.nodes[0].coord.Copy(t.Context(), ns.ID, term, []coordinator.CopiedRecord{{Key: []byte("k"), Record: rec}}, false)
		}
		if err := copyIn(7, "new"); err != nil {
			t.Fatal(err)
		}
		wantError(t, copyIn(6, "old"), codes.Aborted, kverror.ReasonNamespaceChanged)
		c.nodes[1].wantValue("k", "new")
	})
}

func TestANodeIsNotQuietDuringAWrite(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n, ended := c.nodes[0], make(chan error)
		c.set(stalled, 2, 3)
		go func() {
			_, err := n.put("k", "v", "")
			ended <- err
		}()
		time.Sleep(100 * time.Millisecond)
		if n.coord.Admission.Quiet("default") || !n.coord.Admission.Quiet("other") {
			t.Error("during a write, only the other namespaces should be quiet")
		}
		if err := <-ended; err != nil || !n.coord.Admission.Quiet("default") {
			t.Errorf("after the write: %v", err)
		}
	})
}

// The changes of a source arrive seconds after they were made, so they would lose against the ballot of any round.
func TestNoRoundRunsAmongJoins(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n, target := c.nodes[0], *c.state.Topology.Namespace("default")
		source := target
		source.ID, source.Name, source.Conditional, source.OneRoundTrip = 2, "source", false, false
		c.createNamespace(source)
		target.Replaces = source.ID
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: target.Proto()}}})
		c.publish()
		for i, node := range c.nodes {
			node.plant("k", rowAt(ago(time.Duration(9-i)*time.Second), "old"))
		}
		_, err := n.get("k", nil)
		wantError(t, err, codes.Unavailable, kverror.ReasonNotReady)
		greatest := c.nodes[2].own("k").Version
		if err := n.coord.Settle(t.Context(), target.ID, [][]byte{[]byte("k")}, []record.Version{greatest}, 1, 2); err != nil || n.own("k").Version != greatest {
			t.Fatalf("a repair has left %v of %v: %v", n.own("k").Version, greatest, err)
		}

		written := record.Record{Version: rowAt(ago(5*time.Second), "").Version, Kind: record.Value, Payload: []byte("new")}
		shortened, _ := written.Expiring(ago(-time.Hour).Millis(), ago(time.Second).Millis())
		for _, rec := range []record.Record{written, shortened, written} {
			if err := n.coord.Copy(t.Context(), target.ID, 0, []coordinator.CopiedRecord{{Key: []byte("k"), Record: rec}}, false); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second) // for the replica that the quorum has not needed
		n.wantValue("k", "new")
		if got := n.own("k"); got.Written() != written.Version || got.ExpiresAt != shortened.ExpiresAt {
			t.Errorf("the copy has version %v and expiry %d, want %v and %d", got.Written(), got.ExpiresAt, written.Version, shortened.ExpiresAt)
		}
	})
}

// A few bytes of a step can delete any amount of values. The node that copies must not fetch those, and no round may replace all of them.
func TestACopyReadsNoValues(t *testing.T) {
	for name, rule := range map[string]string{"keys by themselves": "key", "one partition": "none"} {
		t.Run(name, func(t *testing.T) {
			settings := func(s *topology.NamespaceSettings) { s.Conditional, s.Partition, s.N = ptr(true), ptr(rule), ptr(3) }
			run(t, 4, settings, func(t *testing.T, c *cluster) {
				const values, valueBytes = 60, 1 << 20
				c.place(1, 2, 3)
				c.publish()
				n, large := c.nodes[3], rowAt(ago(time.Minute), strings.Repeat("v", valueBytes))
				var records []coordinator.CopiedRecord
				for i := range values {
					key := fmt.Sprint("k", i)
					for _, replica := range c.nodes[:3] {
						replica.plant(key, large)
					}
					age := time.Second
					if i == 7 { // the namespace has a later record of this key
						age = time.Hour
					}
					records = append(records, coordinator.CopiedRecord{Key: []byte(key), Record: record.Record{Version: rowAt(ago(age), "").Version, Kind: record.Tombstone}})
				}
				if err := n.coord.Copy(t.Context(), c.state.Topology.Namespace("default").ID, 0, records, false); err != nil {
					t.Fatal(err)
				}
				if received := n.receivedBytes.Load(); received > valueBytes/2 {
					t.Errorf("to delete %d values, the node has received %d bytes", values, received)
				}
				if rounds := c.metric(3, "kvasir_conditional_rounds"); rounds < 4 {
					t.Errorf("%g rounds have replaced %d MiB", rounds, values)
				}
				for i := range values {
					got, err := n.get(fmt.Sprint("k", i), nil)
					if err != nil || got.GetFound() != (i == 7) || (i == 7 && len(got.GetValue()) != valueBytes) {
						t.Errorf("key %d: found %t, with %d bytes: %v", i, got.GetFound(), len(got.GetValue()), err)
					}
				}
			})
		})
	}
}

// A round of the write fails after one replica may have accepted it. The client then writes through another node.
func TestALateWriteGetsNoFurtherRound(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		n, ended := c.nodes[0], make(chan error)
		n.mustPut("k", "first", "all")
		n.mustPut("k", "second", "all") // the next round needs no prepare
		c.ways[[2]uint64{1, 2}], c.ways[[2]uint64{1, 3}] = hanging, hanging
		c.ways[[2]uint64{2, 1}] = down
		go func() {
			limits := coordinator.Limits{StartBy: time.Now().Add(500 * time.Millisecond)}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute) // beyond any backoff
			defer cancel()
			_, err := wait(ctx, limits, &kvv1.PutRequest{Key: []byte("k"), Value: []byte("late")}, n.coord.Coordinator.Put)
			ended <- err
		}()
		time.Sleep(time.Second)
		c.nodes[1].mustPut("k", "next", "")
		c.set(open, 1, 2, 3)
		wantError(t, <-ended, codes.Unavailable, kverror.ReasonOutcomeUnknown)
		c.nodes[2].wantValue("k", "next")
	})
}
