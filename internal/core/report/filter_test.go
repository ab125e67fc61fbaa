package report_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/kvasirdb/kvasir/internal/core/report"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestCombinationsAreParsed(t *testing.T) {
	for text, want := range map[string]string{
		"a == 1 or b == 2 and c == 3":     "(a == 1 or (b == 2 and c == 3))",
		"(a == 1 OR b == 2) AND c == 3":   "((a == 1 or b == 2) and c == 3)",
		"not a == 1 and b == 2":           "(not a == 1 and b == 2)",
		"not(a==1)or(b==2)":               "(not a == 1 or b == 2)",
		`a in (1,"x, y)", z)`:             `(a == 1 or a == "x, y)" or a == z)`,
		"a not in (1)":                    "not a == 1",
		"not == 1 or or == or":            "(not == 1 or or == or)",
		"exists == 1 or exists (a)":       "(exists == 1 or exists(a))",
		"a == x,y or b == f(x)":           "(a == x,y or b == f(x))",
		`day("a b") in (2026-01-01)`:      `"day(a b)" == 2026-01-01`,
		"day == 1 or missing(month(a.b))": `(day == 1 or missing("month(a.b)"))`,
	} {
		if got := report.FormatCondition(condition(t, text)); got != want {
			t.Errorf("%s is read as %s, want %s", text, got, want)
		}
	}
}

func TestCombinationsHold(t *testing.T) {
	order := valueRecord(`{"country": "NO", "total": 150.50, "paid": true}`)
	for text, want := range map[string]bool{
		"country in (SE, NO)":                        true,
		"country not in (SE, NO)":                    false,
		"total in (150.5, 7)":                        true,
		"country == SE or total > 100":               true,
		"country == SE or total > 200":               false,
		"total > 100 and not (paid == true)":         false,
		"status != void":                             false,
		"not status == void":                         true,
		"status not in (void)":                       true,
		"exists(status) and status not in (void)":    false,
		"not not (country == NO and (paid == true))": true,
	} {
		if got := rowsWhere(t, text).Match([]byte("k"), order, nowMillis); got != want {
			t.Errorf("%s is %t", text, got)
		}
	}
}

// The range of keys that a filter reads has every key for which the filter holds.
func TestFiltersOfKeysMissNothing(t *testing.T) {
	keys := []string{"", "a", "ab", "b", "ba", "c"}
	type drawn struct {
		text  string
		holds func(key string) bool
	}
	var draw func(r *rapid.T, depth int) drawn
	draw = func(r *rapid.T, depth int) drawn {
		if depth == 0 {
			literal := rapid.SampledFrom(keys).Draw(r, "literal")
			d := rapid.SampledFrom([]drawn{
				{"==", func(key string) bool { return key == literal }},
				{"<", func(key string) bool { return key < literal }},
				{"<=", func(key string) bool { return key <= literal }},
				{">", func(key string) bool { return key > literal }},
				{"^=", func(key string) bool { return strings.HasPrefix(key, literal) }},
			}).Draw(r, "comparison")
			return drawn{fmt.Sprintf("@key %s %q", d.text, literal), d.holds}
		}
		a, b := draw(r, depth-1), draw(r, rapid.IntRange(0, depth-1).Draw(r, "depth"))
		return rapid.SampledFrom([]drawn{
			{"not " + a.text, func(key string) bool { return !a.holds(key) }},
			{"(" + a.text + " or " + b.text + ")", func(key string) bool { return a.holds(key) || b.holds(key) }},
			{"(" + a.text + " and " + b.text + ")", func(key string) bool { return a.holds(key) && b.holds(key) }},
		}).Draw(r, "combination")
	}
	rapid.Check(t, func(r *rapid.T) {
		d := draw(r, 3)
		q := rowsWhere(t, d.text)
		for _, key := range keys[1:] {
			if got := q.Match([]byte(key), valueRecord(""), nowMillis); got != d.holds(key) {
				r.Fatalf("%s is %t for %q", d.text, got, key)
			}
		}
	})
	if lower, upper, _ := rowsWhere(t, "@key in (c, b, d)").Bounds(); string(lower) != "b" || string(upper) != "d\x00" {
		t.Errorf("a list of keys reads from %q to %q", lower, upper)
	}
}

func TestCombinationsAreChecked(t *testing.T) {
	leaf := condition(t, "a == 1")
	for want, c := range map[string]*kvv1.ReportCondition{
		"need operands":       {Comparison: kvv1.ReportComparison_REPORT_COMPARISON_ANY},
		"have none":           {Field: "a", Comparison: leaf.GetComparison(), Operands: []*kvv1.ReportCondition{leaf}},
		"NOT has one operand": {Comparison: kvv1.ReportComparison_REPORT_COMPARISON_NOT, Operands: []*kvv1.ReportCondition{leaf, leaf}},
		"the limit is 1024":   condition(t, "a in (1"+strings.Repeat(",1", 1024)+")"),
	} {
		_, err := report.Compile(&kvv1.ReportQuery{Where: []*kvv1.ReportCondition{c}, What: &kvv1.ReportQuery_Rows{}}, time.UTC)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("error %v, want one with %q", err, want)
		}
	}
}
