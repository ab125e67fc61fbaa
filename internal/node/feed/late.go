package feed

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// lateBytes is how many bytes of values a reader looks up before it delivers them. A late row of an ordinary namespace has no value, so
// one page of such rows may stand for gigabytes.
var lateBytes = int64(metamorphic.Limit("feed.lateBytes", 2<<20, 16))

// maxProbes is how many writes one call looks for in a log.
const maxProbes = 1000

// stillCurrent filters writes that the watermark has passed. It keeps those that were not delivered in time and are still the current
// records of their keys: a consumer whose key went back to an earlier record would stay wrong.
//
// The rows of the writes end at upTo. It returns the time up to which it has handled them, which is earlier if their values exceed lateBytes.
func (r *reader) stillCurrent(ctx context.Context, late []changelog.Effect, upTo hlc.Timestamp) (kept []changelog.Effect, to hlc.Timestamp, _ error) {
	late = slices.DeleteFunc(late, func(e changelog.Effect) bool { return r.emitted[e.ID()] != nil })
	slices.SortStableFunc(late, func(a, b changelog.Effect) int { return cmp.Compare(a.Row.Time, b.Row.Time) })
	late, byKey, to, err := r.lookUpLate(ctx, late, upTo)
	if err != nil {
		return nil, upTo, err
	}
	for _, e := range late {
		switch current := byKey[string(e.Row.Key)]; {
		case e.ShownBy(*current):
			if r.wantsValues() {
				row := *e.Row
				row.WithoutValue = false
				e.Value, e.Row = current.Payload, &row
			}
		case current.Kind != 0 || e.Kind != record.Tombstone && (e.ExpiresAt == 0 || e.ExpiresAt > r.cfg.Clock.Now()):
			continue
		} // else it is dead and has been collected
		kept = append(kept, e)
	}
	slices.SortStableFunc(kept, func(a, b changelog.Effect) int { return a.Version.Compare(b.Version) })
	return kept, to, nil
}

func (r *reader) wantsValues() bool { return !r.namespace.Feed.KeysOnly && !r.keysOnly }

// lookUpLate returns the undelivered ones of some writes, the current records of their keys, and the time of the rows at which it has stopped.
// It does not stop early in a conditional namespace, whose late rows have their values and so count among the bytes of the reader.
// REQUIRES: the writes are in the order of their rows.
func (r *reader) lookUpLate(ctx context.Context, late []changelog.Effect, to hlc.Timestamp) (
	undelivered []changelog.Effect, byKey map[string]*record.Record, _ hlc.Timestamp, err error,
) {
	type lookup struct {
		key   []byte
		found *record.Record
	}
	byKey = map[string]*record.Record{}
	var size atomic.Int64
	lookups := func(yield func(lookup) bool) {
		var last hlc.Timestamp
		for some := range slices.Chunk(late, maxProbes) {
			if some, err = r.undelivered(ctx, some); err != nil {
				return
			}
			for _, e := range some {
				if size.Load() > lateBytes && e.Row.Time > last && !r.namespace.Conditional {
					to = e.Row.Time - 1
					return
				}
				undelivered, last = append(undelivered, e), e.Row.Time
				if key := e.Row.Key; byKey[string(key)] == nil {
					if byKey[string(key)] = new(record.Record); !yield(lookup{key, byKey[string(key)]}) {
						return
					}
				}
			}
		}
	}
	failed := each(ctx, lookups, func(ctx context.Context, l lookup) (err error) {
		if *l.found, err = r.current(ctx, l.key); !r.wantsValues() {
			l.found.Payload = nil
		}
		size.Add(int64(len(l.found.Payload)))
		return err
	})
	return undelivered, byKey, to, cmp.Or(err, failed)
}

// seenByEveryReader reports whether so many logs have a row that every cover includes one of them.
func (r *reader) seenByEveryReader(row *changelog.Row) bool {
	return !row.Late && !r.cover.MetBy(^quorum.Set(row.Slots)) && row.OnMajority()
}

// undelivered returns the writes whose rows did not reach enough logs in time. Without this, a replica that gets an hour of hints
// would cause the whole hour to be emitted again.
func (r *reader) undelivered(ctx context.Context, late []changelog.Effect) (out []changelog.Effect, _ error) {
	roundOf := func(e changelog.Effect) changelog.Dot {
		if !e.Found { // most writes; after many failed rounds, each row has a long note
			return changelog.Dot{Time: e.Row.Record.Version.Latest()}
		}
		_, after := e.Row.Writes()
		return after[0]
	}
	rows, err := r.probe(ctx, late, func(e changelog.Effect) hlc.Timestamp { return roundOf(e).Time })
	if err != nil {
		return nil, err
	}
	for _, e := range late {
		if round := roundOf(e); e.Row.Restored || !slices.ContainsFunc(rows.byKey[string(e.Row.Key)], func(row *changelog.Row) bool {
			return row.Time == round.Time && r.seenByEveryReader(row) && (e.Found && round.Names(row.Record.Version) || row.ID() == e.Row.ID())
		}) {
			out = append(out, e)
		}
	}
	return out, nil
}
