// Package report evaluates reports over the records of one node: it decides which
// records match a query, gathers counts, sums, minima, maxima and averages of them
// by group, and merges what several nodes have gathered. It is pure: it does not know
// where records are kept or how pages travel, and it reads no clock.
//
// Sums are exact. Integers are added as 64-bit integers and, past their range, with
// all other numbers as decimals of any length (shopspring/decimal, which stands on
// math/big), never as floating point. Addition is therefore associative, and the
// answer is the same however the records are split and in whatever order the parts
// are merged.
package report

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/record"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The bounds of a query.
const (
	MaxConditions   = 1024
	MaxGroupFields  = 16
	MaxMeasures     = 64
	MaxFieldBytes   = 1 << 10
	MaxLiteralBytes = 64 << 10
)

// Query is a checked query. It does not change and is safe for concurrent use.
type Query struct {
	keys      keyRange
	zone      *time.Location
	fields    []field
	where     filter
	groupBy   []int // of fields
	measures  []measure
	aggregate bool
	keysOnly  bool
	limit     uint64
}

// Compile checks a query. zone is the time zone that the query names. An error names the part that is wrong and what is wanted.
func Compile(in *kvv1.ReportQuery, zone *time.Location) (*Query, error) {
	q := &Query{zone: zone}
	if err := q.compileBounds(in); err != nil {
		return nil, err
	}
	if err := q.compileWhere(in.GetWhere()); err != nil {
		return nil, err
	}
	switch what := in.GetWhat().(type) {
	case *kvv1.ReportQuery_Rows:
		q.keysOnly, q.limit = what.Rows.GetKeysOnly(), what.Rows.GetLimit()
		return q, nil
	case *kvv1.ReportQuery_Aggregate:
		q.aggregate = true
		return q, q.compileAggregate(what.Aggregate)
	}
	return nil, fmt.Errorf("what: want rows or an aggregate")
}

func (q *Query) compileBounds(in *kvv1.ReportQuery) error {
	start, end := in.GetStart(), in.GetEnd()
	if len(end) > 0 && bytes.Compare(start, end) >= 0 {
		return fmt.Errorf("end %s: want a key after start %s", parse.Quote(string(end)), parse.Quote(string(start)))
	}
	q.keys.lower = start
	if len(end) > 0 {
		q.keys.upper = end
	}
	q.keys = q.keys.intersect(withPrefix(in.GetPrefix()))
	return nil
}

func (q *Query) compileAggregate(in *kvv1.ReportAggregate) error {
	if n := len(in.GetGroupBy()); n > MaxGroupFields {
		return fmt.Errorf("group_by: %d fields: the limit is %d", n, MaxGroupFields)
	}
	for i, name := range in.GetGroupBy() {
		at, err := q.fieldNamed(name)
		if err != nil {
			return fmt.Errorf("group_by %d: %w", i+1, err)
		}
		q.groupBy = append(q.groupBy, at)
	}
	switch n := len(in.GetMeasures()); {
	case n == 0:
		return fmt.Errorf("measures: want at least one, such as count or sum(balance)")
	case n > MaxMeasures:
		return fmt.Errorf("measures: %d of them: the limit is %d", n, MaxMeasures)
	}
	for i, m := range in.GetMeasures() {
		compiled, err := q.compileMeasure(m)
		if err != nil {
			return fmt.Errorf("measure %d: %w", i+1, err)
		}
		q.measures = append(q.measures, compiled)
	}
	return nil
}

// fieldNamed returns the index of a field, adding it if the query has not named it
// before.
func (q *Query) fieldNamed(name string) (int, error) {
	f, err := parseField(name)
	if err != nil {
		return 0, err
	}
	if i := slices.Index(q.fields, f); i >= 0 {
		return i, nil
	}
	q.fields = append(q.fields, f)
	return len(q.fields) - 1, nil
}

// IsAggregate reports whether the query asks for measures and not for rows.
func (q *Query) IsAggregate() bool { return q.aggregate }

// Limit returns the most rows wanted; 0 means no limit.
func (q *Query) Limit() uint64 { return q.limit }

// Bounds returns the first key that may match and the first one after all that may;
// nil means no end. Conditions on the key narrow them. possible is false if no key can match.
func (q *Query) Bounds() (lower, upper []byte, possible bool) {
	return q.keys.lower, q.keys.upper, q.keys.endsAfter(q.keys.lower)
}

// Match reports whether a record matches the query: whether it is live at nowMillis,
// within the bounds, and meets all conditions.
func (q *Query) Match(key []byte, rec record.Record, nowMillis int64) bool {
	if len(q.where.operands) == 0 {
		return rec.IsLive(nowMillis) && q.keys.contains(key)
	}
	v := recordView{q: q}
	v.reset(key, rec)
	return q.matches(&v, nowMillis)
}

func (q *Query) matches(v *recordView, nowMillis int64) bool {
	return v.rec.IsLive(nowMillis) && q.keys.contains(v.key) && q.where.holds(v)
}

// Row returns a record as a row of the answer. Its bytes alias the record's.
func (q *Query) Row(key []byte, rec record.Record) *kvv1.ReportRow {
	row := &kvv1.ReportRow{
		Key:         key,
		Version:     &kvv1.Version{Timestamp: uint64(rec.Written().Time), Incarnation: rec.Written().Incarnation, ChangedMs: uint64(rec.Written().Changed)},
		ExpiresAtMs: uint64(rec.ExpiresAt),
	}
	if !q.keysOnly {
		row.Value = rec.Payload
	}
	return row
}
