package topocache

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/replica"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// A sealed node, restarted too, follows nobody but its recovery and later generations.
func TestASealedNodeFollowsOneRecovery(t *testing.T) {
	store, err := storage.Open(storage.Config{FS: vfs.NewMem(), Dir: "d", Logger: slog.New(slog.DiscardHandler), Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	top := func(epoch uint64, recovery string) *topology.Topology {
		return &topology.Topology{ClusterID: "c", Epoch: epoch, Vnodes: 4, Settings: topology.DefaultSettings(), Recovery: recovery}
	}
	start := func() *Cache {
		seal, err := LoadSeal(store)
		if err != nil {
			t.Fatal(err)
		}
		known, err := LoadTopology(store)
		if err != nil {
			t.Fatal(err)
		}
		tops := New(store, replica.NewFence(known), seal, rpc.Transport{}, "c", nil, slog.New(slog.DiscardHandler))
		nothing := func(*topology.Topology) error { return nil }
		tops.Adopted, tops.Prepare, tops.Cleanup = func(*topology.Topology) {}, nothing, nothing
		tops.persisted.Store(known.Epoch)
		return tops
	}
	tops := start()
	adopt := func(want bool, epoch uint64, recovery string) {
		t.Helper()
		err := tops.Adopt(top(epoch, recovery))
		if (err == nil) != want || (tops.Current().Epoch == epoch) != want {
			t.Errorf("epoch %s of %q: %v, in use is %s", topology.EpochString(epoch), recovery, err, topology.EpochString(tops.Current().Epoch))
		}
		if want {
			if err := tops.Write(tops.Current()); err != nil {
				t.Fatal(err)
			}
		}
	}
	seal := func(recovery string, generation uint64, reason string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		err := tops.SetSeal(ctx, &adminv1.Seal{Recovery: recovery, Generation: generation})
		if got := kverror.AsError(err); (got == nil) != (reason == "") || got != nil && got.Reason != reason {
			t.Errorf("seal for %s, %d: %v, want %q", recovery, generation, err, reason)
		}
	}
	const first, second, third = 1 << 48, 2 << 48, 3 << 48
	adopt(true, 5, "")
	partial := top(9, "")
	partial.Partial = true
	if err := tops.Adopt(partial); err == nil || tops.Current().Epoch != 5 {
		t.Errorf("a topology for users comes into use: %v", err)
	}
	if tops.PendingSeal() != nil {
		t.Error("sealed without a seal")
	}
	seal("", 1, kverror.ReasonBadRequest)
	seal("a", 1, "")
	seal("a", 1, "") // again
	seal("b", 1, "SEALED")
	adopt(false, 6, "")
	tops = start()
	adopt(false, 6, "")
	adopt(false, first|6, "b")
	if tops.PendingSeal().GetRecovery() != "a" {
		t.Error("the seal is forgotten")
	}
	adopt(true, first|6, "a")
	adopt(true, first|7, "a")
	if tops.PendingSeal() != nil {
		t.Error("the recovery is through and still waited for")
	}
	seal("c", 1, "GENERATION_BEGUN")
	seal("c", 2, "")
	seal("d", 3, "") // a later one takes over
	seal("c", 2, "SEALED")
	adopt(false, first|8, "a")
	adopt(false, second|8, "c")
	tops = start()
	adopt(false, second|8, "c")
	adopt(true, third|8, "d")

	// One that is not sealed follows one recovery of a generation, too.
	tops = New(store, replica.NewFence(top(first|3, "a")), nil, rpc.Transport{}, "c", nil, slog.New(slog.DiscardHandler))
	tops.Adopted = func(*topology.Topology) {}
	if err := tops.Adopt(top(first|4, "b")); kverror.AsError(err) == nil || tops.Current().Epoch != first|3 {
		t.Errorf("another recovery of the generation: %v", err)
	}
}
