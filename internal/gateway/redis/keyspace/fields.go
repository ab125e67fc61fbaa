package keyspace

import (
	"context"
	"errors"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/partition"
)

// The sweeper removes expired fields, so the feed has the event hexpired. But the record of a hash expires together with its last field,
// and that is no change. Redis then sends hexpired and del, not expired.

// REQUIRES: f.mu is held.
func (f *Notifier) emitExpired(e *expiry) {
	if e.byFields {
		f.cfg.Emit("hexpired", []byte(e.key))
		f.cfg.Emit("del", []byte(e.key))
	} else {
		f.cfg.Emit("expired", []byte(e.key))
	}
}

// noteValue notes why a write expires, if that write is known.
func (x *expiries) noteValue(key []byte, version client.Version, value []byte) {
	if e := x.of[string(key)]; e != nil && e.version == version {
		l := partition.LifespanOf(value)
		e.byFields = l.Limited && l.ExpiresAt() != l.KeyExpiresAt
	}
}

// scanHashes reads the hashes among the keys that a scan has found without their values. Their timers name them.
func (f *Notifier) scanHashes(ctx context.Context) error {
	if !f.cfg.Collections {
		return nil
	}
	options := []client.CallOption{client.Namespace(f.cfg.Namespace), clientopt.Raw()}
	timers := client.Range{Start: partition.TimersFrom(0), End: partition.TimersEnd()}
	for timer, err := range f.cfg.Cluster.Scan(ctx, timers, append(options, client.NoSnapshot())...) {
		if err != nil {
			return err
		}
		f.mu.Lock()
		e := f.mu.expiries.of[string(timer.Value)]
		unknown := e != nil && !e.byFields
		f.mu.Unlock()
		if !unknown {
			continue
		}
		v, err := f.cfg.Cluster.Get(ctx, timer.Value, options...)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			return err
		}
		f.mu.Lock()
		f.mu.expiries.noteValue(timer.Value, v.Receipt.Version, v.Value)
		f.mu.Unlock()
	}
	return nil
}
