package migration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// writeCount is how many writes a primary has taken since its start or its last snapshot on disk.
type writeCount struct {
	runID            string
	savedAt, changes int64
}

// writeCounts returns those of the primaries, or nil if Redis does not report them. It returns once each server that is read has all
// those writes.
func (s *redisStore) writeCounts(ctx context.Context) (counts []writeCount, _ error) {
	s.close() // so that the primaries are looked up again
	states, err := s.states(ctx)
	if isRefusal(err) {
		return nil, s.checkIsPrimary(ctx)
	}
	for i := 0; i < len(states) && err == nil; i++ {
		var origin serverState
		if origin, err = s.origin(ctx, s.layout.Primaries[i], states[i]); err == nil && states[i].primary != "" {
			err = s.awaitOffset(ctx, i, origin.offset)
		}
		counts = append(counts, writeCount{runID: origin.runID, savedAt: origin.savedAt, changes: origin.changes})
	}
	return counts, err
}

// checkIsPrimary returns an error for a replica that does not permit INFO.
func (s *redisStore) checkIsPrimary(ctx context.Context) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	if slices.ContainsFunc(s.conns, func(conn Conn) bool { return helloField(conn, "role") == "replica" }) {
		return fmt.Errorf("%s is a replica, and does not say how far behind it is: name the primary", s)
	}
	return nil
}

func (s *redisStore) awaitOffset(ctx context.Context, shard int, offset int64) error {
	for began := time.Now(); ; chans.Await(ctx, time.After(probeInterval)) {
		states, err := s.states(ctx)
		if err != nil || states[shard].offset >= offset {
			return err
		}
		if time.Since(began) > s.address.Timeout {
			return fmt.Errorf("%s is a replica that is behind its primary: name the primary", s)
		}
	}
}

// confirmEvents compares all keys a last time, because some changes have no event, and no event is confirmed. The absence of events does
// not show that the writers have stopped either: events may be off. So the counters of Redis have to show that, or another comparison.
func (m *mirror) confirmEvents(ctx context.Context, from *redisStore, to Namespace) error {
	m.Show(Status{Phase: Confirming})
	before, err := from.writeCounts(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnconfirmed, err)
	}
	began := time.Now()
	if err := m.pass(ctx); err != nil {
		return errors.Join(ErrUnfinished, err)
	}
	chans.Await(ctx, time.After(quietTime-time.Since(began)))
	after, err := from.writeCounts(ctx)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnconfirmed, err)
	}
	// A service that only imitates INFO may always say 0. The counters include the databases that are not moved.
	counted := slices.ContainsFunc(after, func(c writeCount) bool { return c.changes > 0 })
	sameStart := slices.EqualFunc(before, after, func(a, b writeCount) bool { return a.runID == b.runID && a.savedAt == b.savedAt })
	switch {
	case !m.quietFor(time.Since(began)):
		return ErrStillWritten
	case counted && slices.Equal(before, after):
		return nil
	case counted && sameStart && from.Database == AllDatabases:
		return ErrStillWritten
	case len(m.refusals) > 0: // the result has those
		return nil
	}
	changed := false
	_, err = Compare(ctx, from.Redis, to, func(Comparison) {}, func(d Difference) { changed = changed || !d.Lacking })
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnconfirmed, err)
	case changed || !m.quietFor(time.Since(began)):
		return ErrStillWritten
	}
	return nil
}
