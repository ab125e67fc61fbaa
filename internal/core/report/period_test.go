package report_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/report"
	"github.com/kvasirdb/kvasir/internal/sys/timezone"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func compileIn(t *testing.T, zoneName string, in *kvv1.ReportQuery) *report.Query {
	t.Helper()
	zone, err := timezone.Load(zoneName)
	if err != nil {
		t.Fatal(err)
	}
	q, err := report.Compile(in, zone)
	if err != nil {
		t.Fatal(err)
	}
	return q
}

func TestPeriods(t *testing.T) {
	for _, tc := range []struct{ zone, field, at, want string }{
		{"UTC", "day(at)", `"2026-01-31T23:30:00Z"`, "2026-01-31"},
		{"Europe/Berlin", "day(at)", `"2026-01-31T23:30:00Z"`, "2026-02-01"},
		{"Europe/Berlin", "month(at)", `"2026-01-31T23:30:00.5Z"`, "2026-02"},
		{"America/New_York", "year(@written)", `0`, "2025"},
		{"Asia/Kolkata", "hour(at)", `"2026-01-31T12:40:00Z"`, "2026-01-31T18:00+05:30"},
		{"-03:00", "hour(at)", `"2026-01-31 12:40:00+01"`, "2026-01-31T08:00-03:00"},
		{"Europe/Berlin", "hour(at)", `"2026-10-25T00:30:00Z"`, "2026-10-25T02:00+02:00"},
		{"Europe/Berlin", "hour(at)", `"2026-10-25T01:30:00Z"`, "2026-10-25T02:00+01:00"},
		{"America/New_York", "day(at)", `"2026-01-31"`, "2026-01-31"},
		{"America/Santiago", "day(at)", `"2026-09-06"`, "2026-09-06"}, // this day has no midnight
		{"America/New_York", "hour(at)", `"2026-01-31 23:59"`, "2026-01-31T23:00-05:00"},
		{"UTC", "day(at)", `1769860800`, "2026-01-31"},
		{"UTC", "day(at)", `1769860800.25`, "2026-01-31"},
		{"UTC", "day(at)", `"1769860800000"`, "2026-01-31"},
		{"UTC", "day(at)", `1769860800000000`, "2026-01-31"},
		{"UTC", "day(at)", `1769860800000000000`, "2026-01-31"},
		{"UTC", "day(at)", `20260131`, report.NoTime},
		{"UTC", "day(at)", `20260131120000`, report.NoTime},
		{"UTC", "day(at)", `1e300`, report.NoTime},
		{"UTC", "day(at)", `"01/02/2026"`, report.NoTime},
		{"UTC", "day(at)", `[]`, report.NoTime},
		{"UTC", "day(at)", `null`, ""},
		{"UTC", "day(other)", `1`, ""},
	} {
		groups := compileIn(t, tc.zone, aggregate(t, []string{tc.field}, "count")).NewAccumulator(1)
		if _, err := groups.Add([]byte("k"), valueRecord(`{"at": `+tc.at+`}`), nowMillis); err != nil {
			t.Fatal(err)
		}
		if got := groups.Result()[0].Keys[0].Text; got != tc.want {
			t.Errorf("%s of %s in %s is %q, want %q", tc.field, tc.at, tc.zone, got, tc.want)
		}
	}
}

func TestConditionsOnPeriods(t *testing.T) {
	for text, want := range map[string]bool{
		"month(at) == 2026-02":         true,
		"year(at) in (2025, 2026)":     true,
		"day(at) < 2026-02-01":         false,
		"day(bad) < 2026-02-01":        false,
		`day(bad) == "(no time)"`:      true,
		"@written >= 2026-01-01":       true,
		"@written >= 2026-01-01T01:00": false,
	} {
		q := compileIn(t, "Europe/Berlin", &kvv1.ReportQuery{Where: []*kvv1.ReportCondition{condition(t, text)}, What: &kvv1.ReportQuery_Rows{}})
		if got := q.Match([]byte("k"), valueRecord(`{"at": "2026-01-31T23:30:00Z", "bad": "soon"}`), nowMillis); got != want {
			t.Errorf("%s is %t", text, got)
		}
	}
}
