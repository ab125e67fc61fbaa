package reports

import (
	"context"
	"slices"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/console/display"
	"github.com/kvasirdb/kvasir/internal/core/report"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// warnMissing says if no record has a field that a report uses, because a mistyped name gives results that look right. It
// asks the cluster again only if the result could come from that.
func warnMissing(ctx context.Context, term *terminal.Terminal, c *client.Client, f *ReportFlags, by, measures []string, groups []client.Group) {
	var suspects []string
	suspect := func(field string) {
		if field != "" && field[0] != '@' && !slices.Contains(suspects, field) {
			suspects = append(suspects, field)
		}
	}
	matched := false
	for i, field := range by {
		if !slices.ContainsFunc(groups, func(g client.Group) bool { return g.Keys[i].Kind != client.MissingValue }) {
			suspect(field)
		}
	}
	for i, text := range measures {
		used := slices.ContainsFunc(groups, func(g client.Group) bool { return g.Measures[i].Count+g.Measures[i].Skipped > 0 })
		matched = matched || used
		if m, err := report.ParseMeasure(text); err == nil && !used {
			suspect(m.GetField())
		}
	}
	if !matched {
		for _, text := range f.where {
			condition, err := report.ParseCondition(text)
			if err == nil && condition.GetComparison() != kvv1.ReportComparison_REPORT_COMPARISON_MISSING {
				suspect(condition.GetField())
			}
		}
	}
	if len(suspects) == 0 {
		return
	}
	all := f.Report()
	all.Where = nil
	counts := []string{"count"}
	for _, field := range suspects {
		counts = append(counts, report.FormatMeasure(&kvv1.ReportMeasure{Function: kvv1.ReportMeasure_FUNCTION_COUNT, Field: field}))
	}
	found, _, err := c.ReportGroups(ctx, all, nil, counts, f.Options()...)
	if err != nil || len(found) == 0 || found[0].Measures[0].Count == 0 {
		return // the report itself has its result
	}
	for i, field := range suspects {
		if found[0].Measures[i+1].Count == 0 {
			term.Warn("no record has a field %s", display.Quoted([]byte(field)))
		}
	}
}
