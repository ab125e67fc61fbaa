package feed

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// lookahead is the changelog.Lookahead of a reader while it evaluates the rows up to some time (rule 15). The later rows need not be
// closed: those that matter were on a majority before the row that the sequencer asks about was written.
type lookahead struct {
	*reader
	ctx  context.Context
	upTo hlc.Timestamp
}

// carriedLocks has the unread rows with carried locks, up to a closed timestamp. After an outage, thousands of locks may be resolved an
// hour late, and that hour is searched only once.
type carriedLocks struct {
	rows  []*changelog.Row
	until hlc.Timestamp
}

// scan visits the rows of some vnodes within (after, until], without their values. A preview has too few logs for that, and no order.
func (l lookahead) scan(vnodes []uint32, after, until, closed hlc.Timestamp, visit func(page []*changelog.Row, to hlc.Timestamp)) error {
	for after < until && !l.preview {
		op := &replicav1.Changes{Start: l.keys.start, End: l.keys.end, After: uint64(after), Until: uint64(until), Close: uint64(closed), KeysOnly: true}
		page, to, err := l.page(l.ctx, newSources(l.topology, l.namespace, vnodes), op, max(after, l.neededAfter()), l.enough)
		if err != nil {
			return err
		}
		var rows []*changelog.Row
		for _, ofKey := range page.byKey {
			rows = append(rows, slices.DeleteFunc(ofKey, func(row *changelog.Row) bool { return row.Late || row.Time > to })...)
		}
		visit(rows, to)
		after = to
	}
	return nil
}

func (l lookahead) Round(of *changelog.Row) (rows []*changelog.Row, err error) {
	if l.namespace.IsRow(of.Key) {
		err = l.scan([]uint32{of.Vnode}, of.Time-1, of.Time, 0, func(page []*changelog.Row, _ hlc.Timestamp) { rows = page })
	}
	return rows, err
}

func (l lookahead) CarriedLocks(until hlc.Timestamp) ([]*changelog.Row, error) {
	known, closed := &l.carriedLocks, l.assuredClosed(l.namespace)
	known.rows = slices.DeleteFunc(known.rows, func(row *changelog.Row) bool { return row.Time <= l.read || row.Time > known.until })
	err := l.scan(l.keys.vnodes(l.topology, l.namespace), max(l.read, known.until), until, closed, func(page []*changelog.Row, to hlc.Timestamp) {
		for _, row := range page {
			if row.CarriesLock() { // a copy, which does not keep its page in memory
				known.rows = append(known.rows, &changelog.Row{Vnode: row.Vnode, Key: slices.Clone(row.Key), Time: row.Time, Lock: row.Lock})
			}
		}
		known.until = max(known.until, min(to, closed))
	})
	return slices.DeleteFunc(slices.Clone(known.rows), func(row *changelog.Row) bool { return row.Time <= l.upTo || row.Time > until }), err
}

func (l lookahead) Decided(rows []*changelog.Row) ([]changelog.Effect, error) {
	var doubts []*doubt
	for _, row := range rows {
		doubts = append(doubts, &doubt{key: row.Key, vnode: row.Vnode, evidence: changelog.Evidence{UpTo: l.upTo, Through: row.Time}})
	}
	return l.resolveByRead(l.ctx, doubts, false)
}

func (l lookahead) Undelivered(effects []changelog.Effect) ([]changelog.Effect, error) {
	var resolved, carried []changelog.Effect
	for _, e := range effects {
		switch {
		case l.isDue(e):
		case e.Found:
			carried = append(carried, e)
		default: // every reader sees the round that resolves a lock, but it may not have seen the lock in time
			resolved = append(resolved, e)
		}
	}
	carried, err := l.undelivered(l.ctx, carried)
	return append(resolved, carried...), err
}
