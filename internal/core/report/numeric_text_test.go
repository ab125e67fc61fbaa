package report_test

import (
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestConditionsOnNumbersStoredAsText(t *testing.T) {
	for _, tc := range []struct {
		text, condition string
		want            bool
	}{
		{"250", "a > 1000", false},
		{"10000", "a > 2000", true},
		{"-5", "a < -1", true},
		{"12.50", "a == 12.5", true},
		{"12.50", "a != 12.5", false},
		{"12.50", `a == "12.5"`, false},
		{"250", `a > "1000"`, true},
		{"1.25E+01", "a > 9", true},
		{" 90 ", "a > 10", true},
		{"+90", "a > 10", true},
		{"0090", "a > 10", true},
		{"0090", "a == 90", false},
		{"0.75", "a < .5", false},
		{"0.25", "a < .5", true},
		{"", "a < 1000", false},
		{"n/a", "a > 1000", false},
		{"n/a", "a != 1000", true},
		{"90 EUR", "a > 1000", false},
		{".-5", "a < 1000", false},
		{"2026-01-31", "a > 2026-01-01", true},
	} {
		rec := valueRecord(fmt.Sprintf(`{"a":%q}`, tc.text))
		if got := rowsWhere(t, tc.condition).Match([]byte("k"), rec, nowMillis); got != tc.want {
			t.Errorf("%q, %s: match = %t, want %t", tc.text, tc.condition, got, tc.want)
		}
	}
}

// An import makes a column of IDs the keys.
func TestConditionsOnNumbersInKeys(t *testing.T) {
	for _, tc := range []struct {
		key, condition string
		want           bool
	}{
		{"10", "@key > 9", true},
		{"9", "@key < 10", true},
		{"9", "@key >= 10", false},
		{"9", `@key >= "10"`, true},
		{"5.0", "@key == 5", false},
		{"2026/a", "@key >= 2026", true},
	} {
		if got := rowsWhere(t, tc.condition).Match([]byte(tc.key), valueRecord("v"), nowMillis); got != tc.want {
			t.Errorf("key %s, %s: match = %t, want %t", tc.key, tc.condition, got, tc.want)
		}
	}
}

func TestAggregatesOfNumbersStoredAsText(t *testing.T) {
	values := []string{`{"a":"250"}`, `{"a":1500}`, `{"a":"090"}`, `{"a":"10000"}`, `{"a":""}`}
	for _, tc := range []struct{ groupBy, measures, want []string }{
		{nil, []string{"min(a)", "max(a)", "sum(a)", "avg(a)"}, []string{"| 090/1 10000/1 11840/1 2960/1"}},
		{[]string{"a"}, []string{"count"}, []string{"TEXT 090 | 1", "TEXT 250 | 1", "NUMBER 1500 | 1", "TEXT 10000 | 1", "TEXT  | 1"}},
	} {
		q := compile(t, aggregate(t, tc.groupBy, tc.measures...))
		whole, merged := q.NewAccumulator(10), q.NewAccumulator(10)
		for _, v := range values {
			part := q.NewAccumulator(10)
			if _, err := whole.Add([]byte("k"), valueRecord(v), nowMillis); err != nil {
				t.Fatal(err)
			}
			if _, err := part.Add([]byte("k"), valueRecord(v), nowMillis); err != nil {
				t.Fatal(err)
			}
			if err := merged.Merge(part.Partial()); err != nil {
				t.Fatal(err)
			}
		}
		if diff := cmp.Diff(tc.want, results(whole.Result())); diff != "" {
			t.Errorf("on one node (-want +got):\n%s", diff)
		}
		if diff := cmp.Diff(tc.want, results(merged.Result())); diff != "" {
			t.Errorf("merged (-want +got):\n%s", diff)
		}
	}
}
