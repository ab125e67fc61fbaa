package sweeper

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/node/storage"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// This file removes the expired fields of hashes. Each such hash has a timer for its first expiry. The sweeper remembers when the next timer
// of each place is due, and the store tells it of new ones. So it reads nothing while none is due, however many there are.

const (
	// timerInterval is about how long an expired field stays, and so how late its keyspace event is.
	timerInterval = 100 * time.Millisecond
	// batchTimers is how many timers a batch has, and placesAtOnce how many batches run at once.
	batchTimers, placesAtOnce = 128, 16
	// maxTurn is after how long a place with more work lets the others have their turn.
	maxTurn = timerInterval
	// auditInterval is how often all timers are checked. A command that deletes or replaces a hash leaves its timer behind, which may not
	// be due for years.
	auditInterval = time.Hour

	never = math.MaxInt64
)

// schedule has a time for each place, before which none of its timers is due.
type schedule struct {
	due map[storage.Place]int64
	// epoch and listed say when the places were last listed.
	epoch  uint64
	listed time.Time
}

// runTimers handles timers until ctx ends.
func (s *Sweeper) runTimers(ctx context.Context) {
	var plan schedule
	for failing, pause := false, timerInterval; chans.Await(ctx, time.After(pause)); {
		more, err := s.handleTimers(ctx, &plan)
		if err != nil && !failing && ctx.Err() == nil {
			s.cfg.Logger.Warn("cannot remove the expired fields of hashes for the moment", "err", err)
		}
		failing, pause = err != nil, timerInterval
		if failing {
			pause = time.Second
		} else if more {
			pause = time.Millisecond
		}
	}
}

// update adds what has been stored meanwhile. Rows that come with a vnode bypass the store's notes, so each epoch begins with a search.
func (s *Sweeper) update(plan *schedule, t *topology.Topology) error {
	if plan.due == nil || plan.epoch != t.Epoch || time.Since(plan.listed) > auditInterval {
		places, err := s.places(t)
		if err != nil {
			return err
		}
		*plan = schedule{due: map[storage.Place]int64{}, epoch: t.Epoch, listed: time.Now()}
		for _, p := range places {
			plan.due[p] = 0
		}
	}
	for p, due := range s.cfg.NewTimers.Take() {
		if known, ok := plan.due[p]; !ok || due < known {
			plan.due[p] = due
		}
	}
	return nil
}

// handleTimers gives each place a turn whose timers are due, and reports whether one of them has more to do.
func (s *Sweeper) handleTimers(ctx context.Context, plan *schedule) (more bool, _ error) {
	t, now := s.cfg.Topology(), s.cfg.NowMillis()
	if err := s.update(plan, t); err != nil {
		return false, err
	}
	var turns []*turn
	var all errgroup.Group
	all.SetLimit(placesAtOnce)
	for p, due := range plan.due {
		if due > now {
			continue
		}
		ns := t.NamespaceByID(p.Namespace)
		if ns == nil || !ns.HasHeads() || !t.Holds(s.cfg.Self, p.Vnode, ns) || !maySweep(ns) { // only a later epoch changes that
			delete(plan.due, p)
			continue
		}
		one := &turn{place: p, due: due}
		turns = append(turns, one)
		all.Go(func() error { return s.takeTurn(ctx, ns, one, now) })
	}
	err := all.Wait()
	for _, one := range turns {
		plan.due[one.place], more = one.due, more || one.more
		if one.due == never {
			delete(plan.due, one.place)
		}
	}
	return more, err
}

// turn is the work on the timers of one place.
type turn struct {
	place storage.Place
	// due is the time of the first timer that may be left. more is set if this node has left one that is due.
	due  int64
	more bool
}

// takeTurn handles the timers of a place up to a time.
func (s *Sweeper) takeTurn(ctx context.Context, ns *topology.Namespace, one *turn, now int64) error {
	unfinished := int64(never)
	start := partition.TimersFrom(one.due)
	for began := time.Now(); start != nil && time.Since(began) < maxTurn; {
		var b batch
		first := one.due
		next, err := s.searchTimers(ns, one, start, now, &b)
		if err = cmp.Or(err, s.run(ctx, ns, &b)); err != nil {
			one.due = min(one.due, unfinished, first)
			return err
		}
		if b.unfinished.Load() {
			unfinished = min(unfinished, first)
		}
		start = next
	}
	one.due, one.more = min(one.due, unfinished), start != nil || unfinished != never
	return nil
}

// searchTimers adds timers that are due to a batch, and advances the turn beyond them. It returns the key to continue from
// if the batch is full.
//
// It stops at a later row even if that is a tombstone. Every prolonged field leaves one, and each search would pass over all of them.
func (s *Sweeper) searchTimers(ns *topology.Namespace, one *turn, start []byte, now int64, b *batch) (next []byte, err error) {
	one.due = never
	err = s.cfg.Store.ScanRange(storage.Range{Place: one.place, Start: start, End: partition.TimersEnd(), Unsynced: true}, func(key, encoded []byte) bool {
		if !partition.IsTimer(key) {
			return true
		}
		due := partition.TimerMillis(key)
		switch {
		case due > now:
		case b.suspects == batchTimers:
			next = bytes.Clone(key)
		case !record.Lasts(encoded):
			return true
		case s.cfg.Coordinator.Proposes(ns, key): // otherwise the timer stays due here, in case its proposer fails
			b.add(ns.Partition, key, encoded)
			return true
		}
		one.due = due
		return false
	})
	return next, err
}

// isTimerOf reports whether a timer is the one that the value of its key has.
func isTimerOf(rule partition.Rule, timer []byte, of owner) bool {
	var err error
	defer collection.Catch(&err) // a damaged value has none
	space := &collection.Space{Rule: rule, Database: database.Verbatim}
	return partition.IsCompound(of.value) && bytes.Equal(space.Open(of.key, of.value).Timer(), timer)
}
