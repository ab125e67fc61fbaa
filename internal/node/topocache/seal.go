package topocache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// metaSeal is where a store keeps the last seal.
const metaSeal = "seal"

// LoadSeal returns the seal that the node keeps on disk, or nil.
func LoadSeal(s *storage.Store) (*adminv1.Seal, error) {
	b, err := s.Meta(metaSeal)
	if errors.Is(err, storage.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	pb := &adminv1.Seal{}
	if err := proto.Unmarshal(b, pb); err != nil {
		return nil, fmt.Errorf("%w: seal: %w", storage.ErrCorrupt, err)
	}
	return pb, nil
}

// Admits returns why a topology must not be used, or nil. If two recoveries begin the same generation, the
// node follows only one of them. A sealed node follows only orchestrators of the recovery that it was sealed
// for, or of a later generation. It does not follow the old orchestrators, even if their majority comes back.
func (t *Cache) Admits(next *topology.Topology) error {
	cur, g := t.Current(), topology.Generation(next.Epoch)
	if cur.Epoch != 0 && g == topology.Generation(cur.Epoch) && next.Recovery != cur.Recovery {
		return kverror.Errorf(codes.Unavailable, "OTHER_RECOVERY", "epoch %s belongs to recovery %q, and this node follows recovery %q: two recoveries began generation %d", topology.EpochString(next.Epoch), next.Recovery, cur.Recovery, g)
	}
	s := t.Seal.Load()
	if s == nil || mutant.On("seal-ignored") || g > s.GetGeneration() || g == s.GetGeneration() && next.Recovery == s.GetRecovery() {
		return nil
	}
	return kverror.Errorf(codes.Unavailable, "SEALED", "this node is sealed for generation %d of recovery %s, and does not accept epoch %s", s.GetGeneration(), s.GetRecovery(), topology.EpochString(next.Epoch))
}

// PendingSeal returns the seal of the generation that the node waits for, or nil.
func (t *Cache) PendingSeal() *adminv1.Seal {
	if s := t.Seal.Load(); s.GetGeneration() > topology.Generation(t.Current().Epoch) {
		return s
	}
	return nil
}

// SetSeal seals the node. It returns when the seal and the topology in use are on disk, because a recovery is
// based on this topology and must find the same one whenever it asks.
func (t *Cache) SetSeal(ctx context.Context, s *adminv1.Seal) error {
	if s.GetRecovery() == "" || s.GetGeneration() == 0 {
		return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "a seal names a recovery and its generation")
	}
	if err := t.writeSeal(s); err != nil {
		return err
	}
	for t.persisted.Load() < t.Current().Epoch {
		if !chans.Await(ctx, time.After(20*time.Millisecond)) {
			return kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the node is sealed, but its topology is not on its disk yet")
		}
	}
	return nil
}

func (t *Cache) writeSeal(s *adminv1.Seal) error {
	t.adopting <- struct{}{} // nothing is adopted in between
	defer func() { <-t.adopting }()
	if cur := t.Current(); topology.Generation(cur.Epoch) >= s.GetGeneration() {
		return kverror.Errorf(codes.Aborted, "GENERATION_BEGUN", "this node already is in generation %d, at epoch %s", topology.Generation(cur.Epoch), topology.EpochString(cur.Epoch))
	}
	have := t.Seal.Load()
	switch {
	case have.GetRecovery() == s.GetRecovery() && have.GetGeneration() == s.GetGeneration():
		if slices.Equal(have.GetOrchestrators(), s.GetOrchestrators()) {
			return nil
		}
	case have.GetGeneration() >= s.GetGeneration():
		return kverror.Errorf(codes.Aborted, "SEALED", "this node is sealed for recovery %s, of generation %d, which %s began", have.GetRecovery(), have.GetGeneration(), have.GetBy())
	}
	b, err := proto.Marshal(s)
	if err != nil {
		return err
	}
	if err := t.store.SetMeta(metaSeal, b); err != nil {
		return err
	}
	t.Seal.Store(s)
	t.logger.Warn("sealed: this node accepts only topologies of a new generation", "recovery", s.GetRecovery(), "generation", s.GetGeneration(), "epoch", topology.EpochString(t.Current().Epoch), "by", s.GetBy())
	return nil
}
