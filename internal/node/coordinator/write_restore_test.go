package coordinator_test

import (
	"bytes"
	"context"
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
		if n.coord.Quiet("default") || !n.coord.Quiet("other") {
			t.Error("during a write, only the other namespaces should be quiet")
		}
		if err := <-ended; err != nil || !n.coord.Quiet("default") {
			t.Errorf("after the write: %v", err)
		}
	})
}
