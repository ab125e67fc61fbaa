package storage

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// scheduler is Pebble's own, which runs one compaction at a time. But after a compaction that
// has failed, the next one waits: Pebble starts what failed again at once.
type scheduler struct {
	*pebble.ConcurrencyLimitScheduler
	pause func()
}

func newScheduler(pause func()) scheduler {
	// Periodic granting is for a limit that changes while compactions run. This one is fixed.
	return scheduler{pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest(), pause}
}

func (s scheduler) Register(goroutines int, db pebble.DBForCompaction) {
	s.ConcurrencyLimitScheduler.Register(goroutines, scheduled{db, s.pause})
}

func (s scheduler) TrySchedule() (bool, pebble.CompactionGrantHandle) {
	ok, h := s.ConcurrencyLimitScheduler.TrySchedule()
	return ok, grant{h, s.pause}
}

// scheduled is what the scheduler sees of Pebble.
type scheduled struct {
	pebble.DBForCompaction
	pause func()
}

func (s scheduled) Schedule(h pebble.CompactionGrantHandle) bool {
	return s.DBForCompaction.Schedule(grant{h, s.pause})
}

// grant lets one compaction run.
type grant struct {
	pebble.CompactionGrantHandle
	pause func()
}

// Done is called after a compaction, by a goroutine that holds no lock.
func (g grant) Done() {
	g.pause()
	g.CompactionGrantHandle.Done()
}

// tables returns all tables, those of the highest level first.
func (e *engine) tables() ([]pebble.SSTableInfo, error) {
	levels, err := e.db.SSTables()
	return slices.Concat(levels...), readError(err)
}

// live reports whether a table, or this part of one, still belongs to the store.
func (e *engine) live(info *pebble.SSTableInfo) bool {
	tables, err := e.tables()
	return err != nil || slices.ContainsFunc(tables, func(t pebble.SSTableInfo) bool { return t.FileNum == info.FileNum })
}

// rewrite has a compaction replace a table, whatever its level. It returns an error if the table is
// still there afterwards.
func (e *engine) rewrite(ctx context.Context, info *pebble.SSTableInfo) error {
	lower, upper := info.Smallest.UserKey, append(bytes.Clone(info.Largest.UserKey), 0)
	// Pebble leaves a table of the last level alone if nothing lies above it. So this puts something
	// there: a deletion of range keys, of which there are none.
	if err := e.commit(func() error { return e.db.RangeKeyDelete(lower, upper, pebble.NoSync) }); err != nil {
		return err
	}
	if err := e.compact(ctx, lower, upper); err != nil {
		return err
	}
	if e.live(info) {
		return fmt.Errorf("a compaction did not replace table %s", info.FileNum)
	}
	return nil
}

// compact merges all levels of a range, one range at a time. It is cancelled when another compaction
// meets damage: Pebble would try that one before this, again and again.
func (e *engine) compact(ctx context.Context, lower, upper []byte) error {
	select {
	case e.compacting <- struct{}{}:
		defer e.compacting.Unlock()
	case <-ctx.Done():
		return ctx.Err()
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer e.hurry()()
	e.stopCompact.Store(&stop)
	if err := e.commit(func() error { return e.db.Compact(ctx, lower, upper, false) }); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}
