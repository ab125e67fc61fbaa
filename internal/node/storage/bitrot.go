package storage

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// Bit rot is met in two ways: by a read, flush or compaction that comes across it, or
// by a scrub that looks for it. Either way Pebble's checksums keep damaged bytes from
// being served. A damaged table cannot be repaired in place: what it held may have been
// acknowledged, and nobody can tell what that was. If it held records only, their range
// is quarantined and cut out. Otherwise the store says that it is damaged, and the node discards
// it and is filled again.

// BitRot finds damaged bytes in a store's tables and blob files, and removes them from the store.
type BitRot struct {
	*engine
	latches     *latches
	trees       *MerkleTrees
	census      *Censuses
	gc          *GC
	quarantines *Quarantines
	logs        *Logs

	// damage is why the store must be discarded; damaged is closed then.
	damage      atomic.Pointer[string]
	damaged     chan struct{}
	corruptions atomic.Uint64
	attention   chan struct{}
	// cutting is set while a range is checked and cut out. failedCuts counts the failures in a row.
	cutting    atomic.Bool
	failedCuts atomic.Int32
	// rewriting is the blob file whose rewrite began last. checking is held while it is checked, so that the store stays open.
	rewriting atomic.Pointer[blobFile]
	checking  chanMutex
	// suspects are files in which damage was met, with what it was.
	suspects struct {
		sync.Mutex
		tables     map[string]string
		unreadable map[string]unreadable
	}
}

// maxSuspects bounds the tables that wait to be inspected; a scrub finds the others.
const maxSuspects = 1024

// Corruptions counts how often damaged bytes were met since the store was opened.
func (r *BitRot) Corruptions() uint64 { return r.corruptions.Load() }

// NeedsRepair is signalled when there is something for Repair to do.
func (r *BitRot) NeedsRepair() <-chan struct{} { return r.attention }

// Damaged is closed when damage is found that Repair cannot cut out. Damage says what it is.
func (r *BitRot) Damaged() <-chan struct{} { return r.damaged }

// Damage says why the store must be discarded, or "".
func (r *BitRot) Damage() string {
	if d := r.damage.Load(); d != nil {
		return *d
	}
	return ""
}

// setDamage says that the store must be discarded. It does not block.
func (r *BitRot) setDamage(what string) {
	if r.damage.CompareAndSwap(nil, &what) {
		r.cfg.Logger.Error("damaged bytes on disk", "dir", r.cfg.Dir, "what", what)
		close(r.damaged)
	}
}

// MarkDamaged makes sure that the directory is not served again: when it is opened next, LostTail says why.
func (r *BitRot) MarkDamaged() error {
	return r.marker.update(func(m *syncMarker) { m.damaged = true })
}

// reportDamage notes that Pebble has found damage in a table. It does not block.
func (r *BitRot) reportDamage(table, what string) {
	r.corruptions.Add(1)
	now := time.Now()
	r.retryAt.Store(&now)
	r.suspect(table, what)
}

// suspect has a table inspected.
func (r *BitRot) suspect(table, what string) {
	r.suspects.Lock()
	if _, ok := r.suspects.tables[table]; !ok && len(r.suspects.tables) < maxSuspects {
		r.suspects.tables[table] = what
	}
	r.suspects.Unlock()
	chans.Signal(r.attention)
}

// Repair inspects the tables in which damage was met, and cuts out what is in quarantine. After an error
// it is to be called again.
func (r *BitRot) Repair(ctx context.Context, check Check) error {
	return errors.Join(r.inspect(ctx, check), r.exciseQuarantined(ctx))
}

// inspect scrubs the tables in which damage was met since it was last called.
func (r *BitRot) inspect(ctx context.Context, check Check) error {
	r.suspects.Lock()
	suspects := maps.Clone(r.suspects.tables)
	clear(r.suspects.tables)
	r.suspects.Unlock()
	if len(suspects) == 0 {
		return nil
	}
	found := r.Corruptions()
	_, err := r.scrub(ctx, unthrottled, check, suspects)
	if errors.Is(err, errStillUnreadable) { // the file is a suspect again, so the caller would return at once
		chans.Await(ctx, time.After(r.cfg.RetryDelay))
	}
	if err == nil && r.Corruptions() == found {
		for name, what := range suspects {
			r.cfg.Logger.Error("a read of a table met damage, but the table is sound or has been replaced: the memory or the disk may be faulty", "dir", r.cfg.Dir, "table", name, "what", what)
		}
	}
	return err
}
