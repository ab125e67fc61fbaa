package reports

import (
	"cmp"
	"iter"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/report"
	"github.com/kvasirdb/kvasir/internal/sys/timezone"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Filter applies the conditions of a report to the records of a scan, since only reporting nodes apply them themselves.
type Filter struct{ query *report.Query }

// Filter returns the filter that the flags ask for.
func (f *ReportFlags) Filter() (Filter, error) {
	zone, err := timezone.Load(cmp.Or(f.timeZone, "UTC"))
	if err != nil {
		return Filter{}, terminal.Usagef("--time-zone %q: %w", f.timeZone, err)
	}
	query := &kvv1.ReportQuery{Prefix: []byte(f.Prefix), What: &kvv1.ReportQuery_Rows{}}
	for _, text := range f.where {
		condition, err := report.ParseCondition(text)
		if err != nil {
			return Filter{}, terminal.Usagef("--where: %w", err)
		}
		query.Where = append(query.Where, condition)
	}
	compiled, err := report.Compile(query, zone)
	if err != nil {
		return Filter{}, terminal.Usagef("--where: %w", err)
	}
	return Filter{compiled}, nil
}

// Range returns the keys that can match.
func (f Filter) Range() client.Range {
	start, end, possible := f.query.Bounds()
	if !possible { // no record of this range will match, and it has at most one
		end = append(start[:len(start):len(start)], 0)
	}
	return client.Range{Start: start, End: end}
}

// Apply leaves out the records that do not match.
func (f Filter) Apply(records iter.Seq2[client.Record, error]) iter.Seq2[client.Record, error] {
	return func(yield func(client.Record, error) bool) {
		for rec, err := range records {
			if (err != nil || f.matches(rec)) && !yield(rec, err) {
				return
			}
		}
	}
}

func (f Filter) matches(rec client.Record) bool {
	stored := record.Record{Version: record.Version{Time: hlc.Timestamp(rec.Version.Timestamp)}, Kind: record.Value, Payload: rec.Value}
	if !rec.ExpiresAt.IsZero() {
		stored.ExpiresAt = rec.ExpiresAt.UnixMilli()
	}
	return f.query.Match(rec.Key, stored, 0) // the scan has left out what has expired
}
