package snapshot

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/snapshot"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Stores of format 5 and earlier have no list of pending keys, and may have locks and open heads. This file migrates them.

// metaBackfilled names the mark of a store whose list of pending keys is complete.
const metaBackfilled = "pending-complete"

// Backfill lists the unfinished records that were stored before the cluster had topology.VersionSnapshots. It returns when that is done,
// or when ctx ends. Until then the node takes part in no snapshot. applied returns the epoch by which all running requests go at least.
func (s *Images) Backfill(ctx context.Context, applied func() uint64, logger *slog.Logger) {
	for pause := time.Duration(0); !s.backfilled.Load() && chans.Await(ctx, time.After(pause)); pause = min(2*pause+10*time.Millisecond, time.Second) {
		t := s.cfg.Topology()
		if t.Version < topology.VersionSnapshots || applied() < t.Epoch {
			continue
		}
		err := s.backfill(ctx, t)
		if err != nil && ctx.Err() == nil {
			logger.Warn("cannot list the unfinished transactions for snapshots", "err", err)
		}
		s.backfilled.Store(err == nil)
	}
}

func (s *Images) backfill(ctx context.Context, t *topology.Topology) error {
	for i := range t.Namespaces {
		ns := &t.Namespaces[i]
		for v := range t.Vnodes {
			if !ns.Conditional || !t.Owns(s.cfg.Self, v, ns.Wide()) {
				continue
			}
			if err := s.backfillPlace(ctx, storage.Place{Namespace: ns.ID, Vnode: v}); err != nil {
				return err
			}
		}
	}
	return s.cfg.Store.SetMeta(metaBackfilled, []byte{1})
}

func (s *Images) backfillPlace(ctx context.Context, place storage.Place) error {
	var unfinished [][]byte
	var failure error
	err := s.cfg.Store.ScanRange(storage.Range{Place: place}, func(key, encoded []byte) bool {
		var rec record.Record
		rec, failure = record.Decode(encoded)
		if failure == nil && snapshot.IsUnfinished(rec) && !mutant.On("pending-not-backfilled") {
			unfinished = append(unfinished, bytes.Clone(key))
		}
		return failure == nil && ctx.Err() == nil
	})
	if err := errors.Join(err, failure, ctx.Err()); err != nil {
		return err
	}
	return s.cfg.Store.Pending.Adopt(place, unfinished)
}
