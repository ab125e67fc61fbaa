package partition

import (
	"bytes"
	"slices"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// Query selects rows of a partition: those of Keys, which are in order, or without any those in [Start, End). The zero query selects none.
type Query struct {
	Keys       [][]byte
	Start, End []byte
	// Reverse makes a page of a range begin at its end.
	Reverse bool
	// A replica ends a page once it has Limit values, unless that is 0, or LimitBytes.
	Limit, LimitBytes int
	// KeysOnly lets replicas leave the values out.
	KeysOnly bool
	// IsStep lets ScanKeys end after one page.
	IsStep bool
	// Census asks for the tallies of all keys except Keys, instead of rows.
	Census bool
}

// KeysQuery returns the query for some keys, in any order.
func KeysQuery(limitBytes int, keys ...[]byte) *Query {
	keys = slices.Clone(keys)
	slices.SortFunc(keys, bytes.Compare)
	return &Query{Keys: slices.CompactFunc(keys, bytes.Equal), LimitBytes: limitBytes}
}

// Proto converts a query, which may be nil, to its wire form.
func (q *Query) Proto() *replicav1.RowQuery {
	if q == nil {
		return nil
	}
	return &replicav1.RowQuery{Keys: q.Keys, Start: q.Start, End: q.End, Reverse: q.Reverse, Limit: uint32(q.Limit), LimitBytes: uint32(q.LimitBytes), KeysOnly: q.KeysOnly, Census: q.Census}
}

// QueryFromProto is the inverse of Query.Proto.
func QueryFromProto(pb *replicav1.RowQuery) *Query {
	if pb == nil {
		return nil
	}
	return &Query{Keys: pb.Keys, Start: pb.Start, End: pb.End, Reverse: pb.Reverse, Limit: int(pb.Limit), LimitBytes: int(pb.LimitBytes), KeysOnly: pb.KeysOnly, Census: pb.Census}
}

// Page is the result of a query.
type Page struct {
	// Rows include dead ones.
	Rows Rows
	// Last, unless it is empty, is the last key that the page covers, in the direction of the query.
	Last []byte
}

// Covers reports whether the query selects a key, and a page that ends at last tells whether there is such a row.
func (q *Query) Covers(last, key []byte) bool {
	if order := bytes.Compare(key, last); len(last) > 0 && order != 0 && order < 0 == q.Reverse {
		return false
	}
	if len(q.Keys) > 0 {
		_, ok := slices.BinarySearchFunc(q.Keys, key, bytes.Compare)
		return ok
	}
	return bytes.Compare(key, q.Start) >= 0 && bytes.Compare(key, q.End) < 0
}

// Select returns the rows that a page covers which ends at last.
func (q *Query) Select(rows Rows, last []byte) (out Rows) {
	for i, r := range rows {
		if q.Covers(last, r.Key) {
			if out == nil && len(q.Keys) > 0 {
				out = make(Rows, 0, min(len(q.Keys), len(rows)-i))
			}
			out = append(out, Row{Key: r.Key, Record: r.Record})
		}
	}
	return out
}

// Join returns the greatest stored rows of two replicas, as far as both pages reach (rule 2).
func (q *Query) Join(a, b Page) Page {
	if len(b.Last) > 0 && q.Covers(a.Last, b.Last) {
		a.Last = b.Last
	}
	return Page{q.Select(merge(a.Rows, b.Rows, func(a, b Row) bool { return b.Time() > a.Time() }), a.Last), a.Last}
}

// Overlay returns a page of stored rows with those of a head over them (rule 2).
func (q *Query) Overlay(stored Page, head Rows) Page {
	if tombstones := head.RangeTombstones(); tombstones != nil && !mutant.On("carried-tombstones-ignored") {
		stored.Rows = tombstones.Filter(slices.Clone(stored.Rows))
	}
	if !mutant.On("head-not-overlaid") {
		stored.Rows = merge(stored.Rows, q.Select(head, stored.Last), always)
	}
	return stored
}

// Truncate ends a page with the row that takes it above limitBytes, in the direction of the query.
func (q *Query) Truncate(p Page, limitBytes int) Page {
	for n := 1; n < len(p.Rows); n++ {
		kept, last := p.Rows[:n], p.Rows[n-1]
		if q.Reverse {
			kept = p.Rows[len(p.Rows)-n:]
			last = kept[0]
		}
		if limitBytes -= len(last.Key) + len(last.Record); limitBytes < 0 {
			return Page{kept, last.Key}
		}
	}
	return p
}

// Latest returns the time of the latest row, or 0.
func (rows Rows) Latest() (latest hlc.Timestamp) {
	for _, r := range rows {
		latest = max(latest, r.Time())
	}
	return latest
}
