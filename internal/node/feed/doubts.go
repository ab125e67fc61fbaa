package feed

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// This file finds out which writes of a key have taken effect, where the rows that a reader has do not show that.

// A replica passes all rows of a vnode to find those of one key. So the keys of a vnode share a read, up to maxGroupKeys of them.
var maxGroupKeys = metamorphic.Limit("feed.maxGroupKeys", 1024, 4)

// The proof of a write mostly follows it soon, even if its key was last written hours later. So the first read covers only firstLookup,
// and each further one lookupGrowth times as much as the one before it.
const (
	firstLookup  = time.Second
	lookupGrowth = 4
)

// doubt is such a key.
type doubt struct {
	key      []byte
	vnode    uint32
	evidence changelog.Evidence
	// until is the time of the last row that could matter.
	until hlc.Timestamp
	// effects are valid once isResolved is set.
	effects    []changelog.Effect
	isResolved bool
}

// resolveByRead evaluates some keys with the help of quorum reads, and of as many later rows as that requires.
// REQUIRES: all have the same Evidence.UpTo.
func (r *reader) resolveByRead(ctx context.Context, doubts []*doubt, partial bool) (effects []changelog.Effect, _ error) {
	if err := each(ctx, slices.Values(doubts), func(ctx context.Context, d *doubt) error { return r.readCurrent(ctx, d, partial) }); err != nil {
		return nil, err
	}
	if err := r.readClearings(ctx, doubts); err != nil {
		return nil, err
	}
	for _, d := range doubts {
		if err := r.reconsider(d, d.evidence.UpTo); err != nil {
			return nil, err
		}
	}
	if err := each(ctx, slices.Values(groupUnresolved(doubts)), r.readLaterRows); err != nil {
		return nil, err
	}
	for _, d := range doubts {
		effects = append(effects, d.effects...)
	}
	return effects, nil
}

// readCurrent adds the record of a quorum to the evidence.
func (r *reader) readCurrent(ctx context.Context, d *doubt, partial bool) error {
	e := &d.evidence
	e.Rows = slices.DeleteFunc(slices.Clone(e.Rows), func(row *changelog.Row) bool { return row.Time > e.UpTo })
	current, err := r.current(ctx, d.key)
	// A replica whose log is not closed could still accept the last round, and decide it (rule 14).
	if err == nil && partial && r.namespace.Conditional && e.Rows[len(e.Rows)-1].Record.Version.Compare(current.Version) > 0 {
		if err = r.cfg.Preempt(ctx, r.namespace, d.key); err == nil {
			current, err = r.current(ctx, d.key)
		}
	}
	if err != nil {
		return err
	}
	e.Current, e.NowMillis = &current, r.cfg.Clock.Now()
	d.until = current.Version.Latest()
	if current.Kind == 0 {
		d.until = r.now()
	}
	return nil
}

// readClearings adds the range tombstones of their partitions to the evidence of some keys. These delete records without a row of their keys.
func (r *reader) readClearings(ctx context.Context, doubts []*doubt) error {
	if !r.namespace.IsKeyspace() {
		return nil
	}
	byHead := map[string]partition.RangeTombstones{}
	for _, d := range doubts {
		head := r.namespace.RegisterOf(d.key)
		tombstones, isRead := byHead[string(head)]
		if !isRead {
			current, err := r.current(ctx, partition.TombstonesKey(head))
			if err != nil {
				return err
			}
			tombstones = partition.DecodeRangeTombstones(current.Payload)
			byHead[string(head)] = tombstones
		}
		d.evidence.Cleared = tombstones.At(d.key)
	}
	return nil
}

// reconsider evaluates a key whose evidence has all rows up to a time.
func (r *reader) reconsider(d *doubt, read hlc.Timestamp) error {
	d.evidence.Complete = d.until <= read
	d.effects, d.isResolved = r.evaluate(&d.evidence)
	if !d.isResolved && d.evidence.Complete {
		return fmt.Errorf("key %q is locked by a transaction that cannot be ended yet", d.key)
	}
	return nil
}

func isResolved(d *doubt) bool { return d.isResolved }

// groupUnresolved returns the groups that share a read of the logs. Each is of one vnode, and in the order of its keys.
func groupUnresolved(doubts []*doubt) (groups [][]*doubt) {
	left := slices.DeleteFunc(slices.Clone(doubts), isResolved)
	slices.SortFunc(left, func(a, b *doubt) int { return cmp.Or(cmp.Compare(a.vnode, b.vnode), bytes.Compare(a.key, b.key)) })
	for len(left) > 0 {
		n := 1
		for n < min(len(left), maxGroupKeys) && left[n].vnode == left[0].vnode {
			n++
		}
		groups, left = append(groups, left[:n:n]), left[n:]
	}
	return groups
}

// readLaterRows adds pages of the logs to the evidence of a group, until all its keys are resolved.
func (r *reader) readLaterRows(ctx context.Context, group []*doubt) error {
	vnode, upTo := group[0].vnode, group[0].evidence.UpTo
	span := hlc.At(firstLookup.Milliseconds())
	for after := upTo; len(group) > 0; group = slices.DeleteFunc(group, isResolved) {
		latest := slices.MaxFunc(group, func(a, b *doubt) int { return cmp.Compare(a.until, b.until) })
		end := append(slices.Clip(group[len(group)-1].key), 0)
		until := min(latest.until, after+span)
		op := &replicav1.Changes{Start: group[0].key, End: end, After: uint64(after), Until: uint64(until), KeysOnly: r.keysOnly}
		for _, d := range group {
			op.Keys = append(op.Keys, d.key)
		}
		page, to, err := r.page(ctx, newSources(r.topology, r.namespace, []uint32{vnode}), op, max(upTo, r.neededAfter()), r.enough)
		if err != nil {
			return err
		}
		for _, d := range group {
			for _, row := range page.byKey[string(d.key)] {
				if !row.Late && row.Time <= min(to, d.until) {
					d.evidence.Rows = append(d.evidence.Rows, row.Clone()) // a few rows must not keep many pages in memory
				}
			}
			if err := r.reconsider(d, to); err != nil {
				return err
			}
		}
		if to == until {
			span *= lookupGrowth
		}
		after = to
	}
	return nil
}
