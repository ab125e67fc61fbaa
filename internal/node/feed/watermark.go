package feed

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/internal/core/assert"
	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// maxLookups is how many keys a reader looks up concurrently.
const maxLookups = 16

// emitQuorumAcked emits the writes that a majority has stored, without waiting for the closed timestamp to pass them.
func (r *reader) emitQuorumAcked(b *batch) {
	for _, row := range r.rows.passing {
		b.unordered = append(b.unordered, r.newChange(changelog.Effect{Write: changelog.WriteOf(row.Record), Row: row}))
	}
	r.rows.passing = nil
	if !r.following() || r.fresh || len(r.rows.quorumAcked) == 0 || !r.live() {
		return
	}
	slices.SortFunc(r.rows.quorumAcked, changelog.Compare)
	for _, row := range r.rows.quorumAcked {
		writes, _ := row.Writes()
		for _, w := range writes {
			if !row.Late && w.At > r.watermark {
				r.emit(changelog.Effect{Write: w, Row: row}, b)
			}
		}
	}
	r.rows.quorumAcked = nil
}

// advanceWatermark evaluates the rows up to a timestamp, and advances the watermark. Enough logs have closed that one or a later one. partial
// says that some logs have not. It stops earlier if the late rows have too many values. After an error nothing has changed.
func (r *reader) advanceWatermark(ctx context.Context, to, closed hlc.Timestamp, partial bool, b *batch) error {
	if to <= r.read {
		return nil
	}
	effects, late, err := r.effectsUpTo(ctx, to, closed, partial)
	if err == nil {
		late, to, err = r.stillCurrent(ctx, late, to)
	}
	if !r.namespace.Conditional {
		effects = slices.DeleteFunc(effects, func(e changelog.Effect) bool { return e.Row.Time > to })
	}
	step := changelog.Step{InTime: effects}
	if err == nil && r.namespace.Conditional {
		step, err = r.sequencer.Advance(effects, r.watermark, to, lookahead{r, ctx, to})
		r.carriedUntil = max(r.carriedUntil, step.CarriedUntil, r.rows.lastCarriedLock(to))
	}
	if err != nil {
		return err
	}
	if !r.gap && partial && to > r.began {
		r.gap, r.allRead = true, r.watermark
	}
	for _, e := range step.Overdue {
		r.emitOverdue(e, r.watermark+1, b)
	}
	slices.SortStableFunc(step.InTime, func(a, b changelog.Effect) int {
		return cmp.Or(cmp.Compare(a.At, b.At), changelog.Compare(a.Row, b.Row))
	})
	for _, e := range step.InTime {
		if assert.On {
			assert.That(e.At > r.watermark, "only late changes are behind the watermark", e.At, r.watermark)
		}
		if c := r.emit(e, b); !c.due {
			c.due, r.due = true, append(r.due, c)
			if hlc.At(e.Averted) > r.watermark+1 {
				r.avert(e)
			}
		}
	}
	r.rows.drop(to)
	if r.read = to; r.namespace.Conditional {
		to = changelog.Before(to, changelog.MaxRound)
	}
	if r.watermark = max(r.watermark, to); !r.gap {
		r.allRead = r.watermark
	}
	r.releaseUpTo(r.watermark, r.read, b)
	for _, e := range late {
		r.emitLate(e, b)
	}
	return nil
}

// effectsUpTo returns the writes of the rows up to a time that have taken effect, and the writes of the late rows.
func (r *reader) effectsUpTo(ctx context.Context, to, closed hlc.Timestamp, partial bool) (effects, late []changelog.Effect, _ error) {
	var doubts []*doubt
	for _, rows := range r.rows.byKey {
		if rows[0].Time > to {
			continue
		}
		for _, row := range rows {
			if row.Late && row.Time <= to && row.Time > r.began {
				late = append(late, effectsOf(row)...)
			}
		}
		// Among rows that are not closed, a chain of rounds may lack a link although its end shows a majority: one log can have the rows
		// of several slots.
		if gap := slices.IndexFunc(rows, func(row *changelog.Row) bool { return row.Time > closed }); gap >= 0 && r.namespace.Conditional {
			rows = rows[:gap]
		}
		e := changelog.Evidence{Rows: inTime(rows), UpTo: to, NowMillis: r.cfg.Clock.Now()}
		found, enough := r.evaluate(&e)
		if effects = append(effects, found...); !enough {
			doubts = append(doubts, &doubt{key: rows[0].Key, vnode: rows[0].Vnode, evidence: e})
		}
	}
	found, err := r.resolveByRead(ctx, doubts, partial)
	return append(effects, found...), late, err
}

func effectsOf(row *changelog.Row) (out []changelog.Effect) {
	writes, _ := row.Writes()
	for _, w := range writes {
		out = append(out, changelog.Effect{Write: w, Row: row})
	}
	return out
}

func each[T any](ctx context.Context, all iter.Seq[T], do func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxLookups)
	for one := range all {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return do(ctx, one)
		})
	}
	return group.Wait()
}

func (r *reader) evaluate(e *changelog.Evidence) ([]changelog.Effect, bool) {
	if r.namespace.Conditional {
		return e.Decided()
	}
	return e.Joined()
}

func (r *reader) current(ctx context.Context, key []byte) (record.Record, error) {
	r.metrics.readFirst.Inc()
	return r.cfg.Current(ctx, r.namespace, key, fallbackOf(r.preview))
}

// rereadSkipped reads a page of all logs, from the time at which some were skipped. An unacknowledged write may have reached each replica
// just while the reader was skipping that replica, and then no later row mentions it (rule 4).
func (r *reader) rereadSkipped(ctx context.Context, b *batch) error {
	all := newSources(r.topology, r.namespace, r.keys.vnodes(r.topology, r.namespace))
	op := &replicav1.Changes{Start: r.keys.start, End: r.keys.end, After: uint64(r.allRead), Until: uint64(r.read), Close: uint64(r.read), KeysOnly: true}
	page, to, err := r.page(ctx, all, op, hlc.Max, func(logs quorum.Set) bool { return logs.Len() == r.namespace.N })
	if err != nil {
		return err
	}
	if begins := all.coveredFrom(func(logs quorum.Set) bool { return logs != 0 }); begins > max(r.allRead, r.baseline) {
		return &gapError{begins, r.allRead}
	}
	var late []changelog.Effect
	for _, rows := range page.byKey {
		for _, row := range rows {
			if row.Time <= to && !r.seenByEveryReader(row) && (row.Late || row.Note == nil) { // for rows with notes, see rule 14
				late = append(late, effectsOf(row)...)
			}
		}
	}
	if late, to, err = r.stillCurrent(ctx, late, to); err != nil {
		return err
	}
	for _, e := range late {
		if e.At <= r.watermark {
			r.emitLate(e, b)
		} else if c := r.emit(e, b); !c.due {
			c.due, r.due = true, append(r.due, c)
		}
	}
	r.allRead, r.gap = min(to, r.watermark), to < r.read
	return nil
}
