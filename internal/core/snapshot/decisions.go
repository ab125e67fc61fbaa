package snapshot

import (
	"bytes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A transaction across shards has taken effect once its primary has committed, although its secondaries get their writes later. So the
// snapshot takes these writes from the primary's lock (rule 9 of internal/core/twophase/DESIGN.md).

// applyDecisions overlays the writes that committed transactions still owe to their secondaries.
// REQUIRES: the heads are opened.
func (r *resolver) applyDecisions() error {
	var primaries [][]byte
	var parts []partition.Part
	for key := range r.keys {
		switch h := r.holderAt([]byte(key)); {
		case h == nil:
		case len(h.Primary) > 0:
			primaries = append(primaries, partition.HolderKey(h.Primary))
		default:
			parts = append(parts, partition.DecodeParts(h.Secondaries)...)
		}
	}
	if err := r.readStored(primaries, false); err != nil { // that fails if a primary was not captured
		return err
	}
	for _, p := range parts {
		h := r.holderAt(partition.HolderKey(p.Head))
		if h == nil || h.Version != p.Lock || mutant.On("snapshot-without-decision") {
			continue
		}
		for _, e := range p.Effects {
			if e.Log.Segments > 0 || e.Cleared != nil {
				return ErrLargeProgram
			}
			r.overlayWrites(e)
		}
	}
	return nil
}

// holderAt returns the transaction that a key names, or nil. A head carries the lock that is held, so a stored row does not count.
func (r *resolver) holderAt(key []byte) *partition.Holder {
	s := r.keys[string(key)]
	if s == nil || !s.hasPayload || !r.rule.Groups() || !partition.IsHolderKey(key) {
		return nil
	}
	return partition.HolderOf(s.Record)
}

func (r *resolver) overlayWrites(e partition.Effect) {
	for w := range partition.Writes(e.Writes) {
		rec := record.Record{Version: e.Version, Kind: record.Tombstone, Ledger: &record.Ledger{Written: e.Version}}
		if w.Value != nil {
			rec.Kind, rec.Payload, rec.ExpiresAt = record.Value, bytes.Clone(w.Value), w.ExpiresAt
		}
		r.keys[string(w.Key)] = &keyState{Held: Held{Record: rec}, overlaid: true, hasPayload: true}
	}
}
