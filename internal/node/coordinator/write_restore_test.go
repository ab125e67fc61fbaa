package coordinator_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// A backup remains restorable after the limits for values and batches were lowered.
func TestRestoreIgnoresLimitsOfNewWrites(t *testing.T) {
	run(t, 3, nil, func(t *testing.T, c *cluster) {
		n, value := c.nodes[0], string(bytes.Repeat([]byte("v"), 1000))
		written := n.mustPut("k", value, "")
		settings := topology.DefaultSettings()
		settings.MaxValueBytes, settings.MaxBatchBytes = 100, 100
		c.apply(&topologyv1.Mutation{Kind: &topologyv1.Mutation_SetSettings{SetSettings: &topologyv1.SetSettings{Settings: settings.Proto()}}})
		c.publish()
		if _, err := n.put("k", value, ""); err == nil {
			t.Fatal("a new write above the limit was accepted")
		}
		_, err := n.coord.Restore(context.Background(), &kvv1.RestoreRequest{
			Namespace: "default", Records: []*kvv1.ScanRecord{{Key: []byte("restored"), Value: []byte(value), Version: written.GetVersion()}},
		})
		if err != nil {
			t.Fatal(err)
		}
		n.wantValue("restored", value)
	})
}

// The version in a refusal is one that a condition can name, also if the record comes from a namespace where a change of
// the expiry was part of the version.
func TestConditionOnARestoredVersion(t *testing.T) {
	run(t, 3, conditional, func(t *testing.T, c *cluster) {
		now := time.Now().UnixMilli()
		_, err := c.nodes[0].coord.Restore(context.Background(), &kvv1.RestoreRequest{Records: []*kvv1.ScanRecord{{
			Key: []byte("k"), Value: []byte("old"), ExpiresAtMs: uint64(now + 60_000),
			Version: &kvv1.Version{Timestamp: uint64(now-1000) << 16, Incarnation: 1, ChangedMs: uint64(now - 500)},
		}}})
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.nodes[0].putIf("k", "new", ifAbsent)
		e := wantError(t, err, codes.FailedPrecondition, kverror.ReasonConditionFailed)
		v := &kvv1.Version{Timestamp: e.Present.GetTimestamp(), Incarnation: e.Present.GetIncarnation()}
		if _, err = c.nodes[0].putIf("k", "new", ifVersion(v)); err != nil {
			t.Error(err)
		}
	})
}
