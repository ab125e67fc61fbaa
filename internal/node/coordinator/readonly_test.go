package coordinator_test

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func (c *cluster) makeReadOnly() {
	ns := *c.state.Topology.Namespace("default")
	ns.ReadOnly = true
	c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_UpdateNamespace{UpdateNamespace: &topologyv1.UpdateNamespace{Namespace: ns.Proto()}}})
	c.publish()
	for token, first := []byte(nil), true; first || token != nil; first = false {
		var err error
		if token, err = c.nodes[0].coord.SettleNamespace(c.t.Context(), &ns, token); err != nil {
			c.t.Fatal(err)
		}
	}
}

// A write that only one replica has must not appear after a copy was made from the others.
func TestReadOnlyRecordsAreFinal(t *testing.T) {
	for _, kind := range []struct {
		conditional bool
		rule        string
	}{{false, "key"}, {false, "none"}, {true, "key"}, {true, "none"}, {true, "prefix:/:1"}} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			run(t, 3, func(s *topology.NamespaceSettings) { s.Conditional, s.Partition = &kind.conditional, &kind.rule }, func(t *testing.T, c *cluster) {
				ns, key, rec := c.state.Topology.Namespace("default"), "p/k", rowAt(ago(time.Second), "late")
				if p, _ := ns.Partition.Of([]byte(key)); ns.HasHeads() {
					key, rec = string(partition.HeadKey(p)), headAt(ago(time.Second), "late", key)
				} else if !ns.Conditional {
					rec.Ledger = nil
				}
				c.nodes[2].plant(key, rec)
				c.makeReadOnly()
				var values [2]string
				for i, without := range []uint64{3, 1} {
					c.set(down, without)
					got, err := c.nodes[1].get("p/k", nil)
					if err != nil {
						t.Fatal(err)
					}
					values[i] = string(got.GetValue())
					c.set(open, without)
				}
				if values[0] != values[1] {
					t.Errorf("two majorities read %q", values)
				}
			})
		})
	}
}

func TestReadOnlyTakesNothingNewFromALink(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n := c.nodes[0]
		n.mustPut("k", "v", "all")
		c.makeReadOnly()
		rec := *n.own("k")
		join := func(key string) error {
			_, err := n.coord.Join(t.Context(), topology.FoundingNamespaceID, 0, []*replicav1.Entry{{Key: []byte(key), Record: record.Encode(rec)}})
			return err
		}
		if err := join("k"); err != nil {
			t.Error(err)
		}
		wantError(t, join("other"), codes.PermissionDenied, kverror.ReasonReadOnly)
		rec.Version.Changed = rec.Version.Time.Millis() + 1
		wantError(t, join("k"), codes.PermissionDenied, kverror.ReasonReadOnly)
	})
}

func TestReadOnlyTellsARepeatItsOutcome(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		since := uint64(ago(0))
		put := func(n *node, id string) error {
			_, err := n.coord.Put(t.Context(), &kvv1.PutRequest{Key: []byte("k"), Value: []byte(id), Attempt: &kvv1.Attempt{RequestId: []byte(id), Since: since, Again: true}})
			return err
		}
		if err := put(c.nodes[0], "before"); err != nil {
			t.Fatal(err)
		}
		c.makeReadOnly()
		for i, n := range c.nodes {
			wantError(t, put(n, fmt.Sprint("after", i)), codes.PermissionDenied, kverror.ReasonReadOnly)
			if err := put(n, "before"); err != nil {
				t.Error(err)
			}
			n.wantValue("k", "before")
		}
	})
}
