// Package reports has the commands that count, list and sum records on the reporting nodes.
package reports

import (
	"context"
	"encoding/json"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/report"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const ReportHelp = `Reports read from reporting nodes, which keep extra copies of a namespace (analytics replicas). So
reports do not slow down other reads and writes. A report is exact: it includes every write that was
acknowledged before it began. In a namespace of the kind redis or conditional, a report reads a
consistent snapshot, with whole transactions (see kvctl snapshot).

The namespace needs copies for reports (kvctl namespace set NAME --reporting degrade), and the
cluster needs a reporting node (kvnode --role reporting). Copies that are not in sync refuse to
answer, unless --max-staleness allows them to miss newer writes; see kvctl reporting status.

A report includes the records that meet every condition, each given with its own --where:

  'balance >= 100'       == != < <= > >= compare numbers, also those that are stored as strings
  'day >= "2026"'        a literal in quotes is compared as a string
  'name ~ ann'           ~ contains, ^= begins with
  'exists(address.city)' or missing(...)
  'country in (NO, SE)'  or not in (...)
  'total > 100 and not (paid == true or country == NO)'

A field is @key, @value, @size (bytes), @written, @expires (times), or a path into values that are
JSON: balance, address.city, tags.0. Literals with spaces need quotes. hour(FIELD), day(FIELD),
month(FIELD) and year(FIELD) are fields, too: the period of a time, in the zone of --time-zone.

A report waits while copies are coming into sync. --timeout limits how long it waits without any
progress, and how long a node may send nothing. It does not limit the duration of the whole report.`

// ReportFlags are the flags of all reports.
type ReportFlags struct {
	terminal.RecordFlags
	terminal.ListFlags
	where     []string
	timeZone  string
	staleness time.Duration
}

func (f *ReportFlags) add(cmd *cobra.Command) {
	f.AddNamespace(cmd)
	f.AddBounds(cmd)
	f.AddWhere(cmd)
	f.AddStaleness(cmd)
	f.AddSnapshots(cmd)
}

// AddWhere adds the flags of conditions.
func (f *ReportFlags) AddWhere(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&f.where, "where", nil, "condition that records must meet, see kvctl report --help; may be repeated")
	cmd.Flags().StringVar(&f.timeZone, "time-zone", "", "time zone of hours, days, months and years, such as Europe/Berlin or +02:00 (default: UTC)")
}

func (f *ReportFlags) AddStaleness(cmd *cobra.Command) {
	cmd.Flags().Var(terminal.DurationFlag(&f.staleness, 0, 0), "max-staleness",
		"let copies that are not in sync answer if they are at most this far behind: 10s, 5m (default: none)")
}

// Report returns the report that the flags ask for.
func (f *ReportFlags) Report() client.Report {
	return client.Report{
		Prefix: []byte(f.Prefix), Start: []byte(f.Start), End: []byte(f.End), Where: f.where, TimeZone: f.timeZone, MaxStaleness: f.staleness,
	}
}

// runReport runs a report that measures records, and shows its progress.
func runReport(
	ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *ReportFlags, by, measures []string,
) ([]client.Group, client.ReportStats, error) {
	c, err := cluster.OpenClient(ctx, cluster.Timeout, client.WithPatience(cluster.Timeout)) // copies may be in sync soon
	if err != nil {
		return nil, client.ReportStats{}, err
	}
	defer c.Close()
	p := terminal.StartProgress(term.Stderr, term.StderrIsTerminal, "reading", 0)
	r := f.Report()
	r.Progress = func(s client.ReportStats) { p.Rows.Store(int64(s.Records)) }
	groups, stats, err := c.ReportGroups(ctx, r, by, measures, f.Options()...)
	p.End()
	if err == nil {
		Describe(term, stats)
		warnMissing(ctx, term, c, f, by, measures, groups)
	}
	return groups, stats, err
}

// Describe names the snapshot of an answer, and warns if it is not exact.
func Describe(term *terminal.Terminal, s client.ReportStats) {
	if s.Snapshot != 0 {
		term.Sayf("to read the same state within a minute, add --snapshot %s", s.Snapshot)
	}
	switch {
	case s.Staleness > 0:
		term.Warn("the answer is not exact: it may miss writes of the last %s", display.DurationText(s.Staleness))
	case !s.InSync:
		term.Warn("the answer is not exact: without a snapshot, it may have parts of transactions")
	}
}

func snapshotText(s client.Snapshot) string {
	if s == 0 {
		return ""
	}
	return s.String()
}

func ReportCount(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &ReportFlags{}
	cmd := &cobra.Command{
		Use:   "count",
		Short: "Count records",
		Example: `  kvctl report count -n orders
  kvctl report count -n orders --where 'country == "New Zealand"' -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			groups, s, err := runReport(cmd.Context(), term, cluster, f, nil, []string{"count"})
			if err != nil {
				return err
			}
			count := groups[0].Measures[0].Count
			return term.PrintLine(display.Object{
				"count", count, "in_sync", s.InSync, "staleness_ms", s.Staleness.Milliseconds(),
				"snapshot,omitempty", snapshotText(s.Snapshot), "records_scanned", s.Records, "bytes_scanned", s.Bytes, "reporting_nodes", s.Nodes,
			}, "%d", count)
		},
	}
	f.add(cmd)
	return cmd
}

func ReportScan(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &ReportFlags{}
	cmd := &cobra.Command{
		Use:   "scan",
		Short: "List records in key order",
		Long: `Lists records in key order, as kvctl scan does: each on a line with its key, a tab and its value.
To write records to a file, use kvctl export --from reporting.`,
		Example: `  kvctl report scan -n orders --prefix 2026/
  kvctl report scan -n orders --where 'total > 1000' --limit 20 -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := cluster.OpenClient(cmd.Context(), cluster.Timeout, client.WithPatience(cluster.Timeout))
			if err != nil {
				return err
			}
			defer c.Close()
			r, stats := f.Report(), client.ReportStats{InSync: true}
			r.Progress = func(s client.ReportStats) { stats = s }
			rows := c.ReportRows(cmd.Context(), r, client.RowOptions{KeysOnly: f.KeysOnly, Limit: f.Limit}, f.Options()...)
			_, err = terminal.PrintRecords(term, rows, f.KeysOnly)
			Describe(term, stats)
			return err
		},
	}
	f.add(cmd)
	f.AddLimit(cmd)
	return cmd
}

func ReportAggregate(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &ReportFlags{}
	var by, measures []string
	cmd := &cobra.Command{
		Use:   "aggregate",
		Short: "Count and sum records, and find minima, maxima and averages, by group",
		Long: `Computes aggregates of records: count, count(FIELD), sum(FIELD), min(FIELD), max(FIELD) or
avg(FIELD), each given with its own --measure. --by works like GROUP BY in SQL: records with the
same values in the given fields form a group, and the aggregates are computed for each group.

Sums are exact, for whole and decimal numbers. Values that are not numbers are left out of sums and
averages, and their count is reported on stderr. For fields and conditions, see kvctl report --help.`,
		Example: `  kvctl report aggregate -n bank --measure 'sum(balance)'
  kvctl report aggregate -n orders --by country --by year --measure count --measure 'avg(total)'
  kvctl report aggregate -n orders --by 'day(created)' --time-zone Europe/Berlin`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if len(measures) == 0 {
				return terminal.Usagef("--measure is missing: want one or more of " +
					"count, count(FIELD), sum(FIELD), min(FIELD), max(FIELD) and avg(FIELD)")
			}
			groups, stats, err := runReport(cmd.Context(), term, cluster, f, by, measures)
			if err != nil {
				return err
			}
			if stats.Skipped > 0 {
				term.Warn("%s of the wrong type left out of the measures", display.Plural(stats.Skipped, "value"))
			}
			if slices.ContainsFunc(groups, lacksTime) {
				term.Warn("the group %s has values that are no times: want ISO 8601, such as 2026-01-31 12:00:00, or the time since 1970", report.NoTime)
			}
			// The values are texts and numbers as they were written. A missing value is null, and so is a measure of no values.
			docs := topology.Convert(groups, func(g client.Group) display.Object {
				group, measured := map[string]any{}, map[string]any{}
				for i, field := range by {
					group[field] = fieldDoc(g.Keys[i])
				}
				for i, m := range measures {
					measured[m] = fieldDoc(g.Measures[i].Value)
				}
				return display.Object{"group", group, "measures", measured}
			})
			return term.Print(docs, func(w io.Writer) { writeGroups(w, groups, by, measures) })
		},
	}
	f.add(cmd)
	cmd.Flags().StringArrayVar(&by, "by", nil, "field whose values form the groups; may be repeated")
	cmd.Flags().StringArrayVar(&measures, "measure", nil, "aggregate to compute for each group; may be repeated (required)")
	return cmd
}

func lacksTime(g client.Group) bool {
	return slices.Contains(g.Keys, client.FieldValue{Kind: client.TextValue, Text: report.NoTime})
}

// writeGroups writes each group on a line.
func writeGroups(w io.Writer, groups []client.Group, by, measures []string) {
	titles := append([]string{}, by...)
	for _, m := range measures {
		titles = append(titles, ">"+m)
	}
	t := display.NewTable(titles...)
	for _, g := range groups {
		var cells []any
		for _, k := range g.Keys {
			cells = append(cells, valueText(k))
		}
		for i, m := range g.Measures {
			if m.Count == 0 && m.Value.Kind == client.NumberValue && i < len(measures) && !strings.HasPrefix(measures[i], "count") {
				m.Value = client.FieldValue{} // the sum of no values
			}
			cells = append(cells, valueText(m.Value))
		}
		t.Add(cells...)
	}
	t.Write(w)
}

// valueText writes a value of a field on one line.
func valueText(v client.FieldValue) string {
	switch v.Kind {
	case client.MissingValue:
		return "-"
	case client.NullValue:
		return "null"
	case client.TextValue:
		return display.Quoted([]byte(v.Text))
	}
	return v.Text
}

// fieldDoc is a value of a field in a document.
func fieldDoc(v client.FieldValue) any {
	switch v.Kind {
	case client.MissingValue, client.NullValue:
		return nil
	case client.TextValue:
		return v.Text
	}
	return json.RawMessage(v.Text) // it is JSON already
}

// warnMissing says if no record has a field that a report uses, because a mistyped name gives results that look right. It
// asks the cluster again only if the result could come from that.
func warnMissing(ctx context.Context, term *terminal.Terminal, c *client.Client, f *ReportFlags, by, measures []string, groups []client.Group) {
	var suspects []string
	suspect := func(field string) {
		field = report.StoredField(field)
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
			condition, _ := report.ParseCondition(text) // the report has accepted it
			for _, field := range report.RequiredFields(condition) {
				suspect(field)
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
