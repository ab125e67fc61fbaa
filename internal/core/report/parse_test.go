package report_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/report"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestParseCondition(t *testing.T) {
	for _, tc := range []struct {
		text, field, op, literal string
		quoted                   bool
		canonical                string // empty: the text
	}{
		{text: "balance >= 100", field: "balance", op: "GE", literal: "100"},
		{text: " balance<=-1.5 ", field: "balance", op: "LE", literal: "-1.5", canonical: "balance <= -1.5"},
		{text: "a==b", field: "a", op: "EQ", literal: "b", canonical: "a == b"},
		{text: "a != b", field: "a", op: "NE", literal: "b"},
		{text: "a < b", field: "a", op: "LT", literal: "b"},
		{text: "a > b", field: "a", op: "GT", literal: "b"},
		{text: "a ~ b", field: "a", op: "CONTAINS", literal: "b"},
		{text: "a ^= b", field: "a", op: "PREFIX", literal: "b"},
		{text: "a == =b", field: "a", op: "EQ", literal: "=b"},
		{text: "a == f(x)", field: "a", op: "EQ", literal: "f(x)"},
		{text: `a == "b c"`, field: "a", op: "EQ", literal: "b c", quoted: true},
		{text: `a == 'b "c'`, field: "a", op: "EQ", literal: `b "c`, quoted: true, canonical: `a == "b \"c"`},
		{text: `a == ""`, field: "a", op: "EQ", quoted: true},
		{text: `a == "100"`, field: "a", op: "EQ", literal: "100", quoted: true},
		{text: `@key ^= "\xff\n"`, field: "@key", op: "PREFIX", literal: "\xff\n", quoted: true},
		{text: `"a b" == 1`, field: "a b", op: "EQ", literal: "1"},
		{text: `'a=b' == 1`, field: "a=b", op: "EQ", literal: "1", canonical: `"a=b" == 1`},
		{text: `"a" == 1`, field: "a", op: "EQ", literal: "1", canonical: "a == 1"},
		{text: "exists(a.b)", field: "a.b", op: "EXISTS"},
		{text: `missing( "a b" )`, field: "a b", op: "MISSING", canonical: `missing("a b")`},
	} {
		got, err := report.ParseCondition(tc.text)
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		want := &kvv1.ReportCondition{
			Field: tc.field, Literal: []byte(tc.literal), Quoted: tc.quoted,
			Comparison: kvv1.ReportComparison(kvv1.ReportComparison_value["REPORT_COMPARISON_"+tc.op]),
		}
		if !proto.Equal(got, want) {
			t.Errorf("%s: %v, want %v", tc.text, got, want)
		}
		if canonical := report.FormatCondition(got); canonical != tc.canonical && (tc.canonical != "" || canonical != tc.text) {
			t.Errorf("%s: written as %s", tc.text, canonical)
		}
	}
}

func TestParseConditionRefuses(t *testing.T) {
	for text, want := range map[string]string{
		"":                              "the field is empty",
		"balance":                       "want FIELD OPERATOR LITERAL",
		"a = 1":                         "want FIELD OPERATOR LITERAL",
		"a ! 1":                         "want FIELD OPERATOR LITERAL",
		"a ^ 1":                         "want FIELD OPERATOR LITERAL",
		"a == ":                         "literal",
		"a == b c":                      `want and, or or the end before "c": a literal is quoted if it holds spaces`,
		`a == "b`:                       "want one quoted string",
		`a == "b" c`:                    `the end before "c"`,
		"a == 'b' 'c'":                  `the end before "'c'"`,
		"== 1":                          "the field is empty",
		"a b == 1":                      "a field is quoted if it holds spaces, brackets or operators",
		"a.#(b==1) > 2":                 "a field is quoted if it holds spaces, brackets or operators",
		"@kye == 1":                     "field @kye: want one of",
		"a == 1 or":                     "the field is empty",
		"(a == 1":                       "want ) at the end",
		"a in 1":                        "want ( before",
		"a in ()":                       "want a literal",
		"a in (b c)":                    `want ) before "c)"`,
		"a not == 1":                    "want FIELD OPERATOR LITERAL",
		"day(a == 1":                    "want ) before",
		"day(@kye) == 1":                "field @kye",
		strings.Repeat("(", 100_000):    "at most 32 brackets",
		strings.Repeat("not ", 100_000): "at most 32 brackets",
		"exists()":                      "exists()",
		"exists(a b)":                   "quoted if it holds spaces",
		"is(a)":                         "a field is quoted if it holds spaces, brackets or operators",
	} {
		if c, err := report.ParseCondition(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, error %v, want one with %q", text, c, err, want)
		}
	}
}

func TestParseMeasure(t *testing.T) {
	for _, tc := range []struct{ text, function, field, canonical string }{
		{"count", "COUNT", "", "count"},
		{"COUNT(*)", "COUNT", "", "count"},
		{"count()", "COUNT", "", "count"},
		{"count( a )", "COUNT", "a", "count(a)"},
		{"sum(balance)", "SUM", "balance", "sum(balance)"},
		{"min(@written)", "MIN", "@written", "min(@written)"},
		{"Max(a.0.b)", "MAX", "a.0.b", "max(a.0.b)"},
		{`avg("a b")`, "AVG", "a b", `avg("a b")`},
	} {
		got, err := report.ParseMeasure(tc.text)
		if err != nil {
			t.Errorf("%s: %v", tc.text, err)
			continue
		}
		if f := strings.TrimPrefix(got.GetFunction().String(), "FUNCTION_"); f != tc.function || got.GetField() != tc.field {
			t.Errorf("%s: %v", tc.text, got)
		}
		if canonical := report.FormatMeasure(got); canonical != tc.canonical {
			t.Errorf("%s: written as %s", tc.text, canonical)
		}
	}
	for text, want := range map[string]string{
		"":          "want count, count(FIELD)",
		"median(a)": "want count, count(FIELD)",
		"sum":       "want a field in the brackets",
		"sum()":     "want a field in the brackets",
		"sum(a b)":  "quoted if it holds",
		"sum(@kye)": "field @kye",
		"sum(a":     "want count, count(FIELD)",
	} {
		if m, err := report.ParseMeasure(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, error %v, want one with %q", text, m, err, want)
		}
	}
}

// FuzzParseCondition: what is parsed and written is parsed to the same.
func FuzzParseCondition(f *testing.F) {
	for _, text := range []string{"balance >= 100", `a == "b c"`, "'a=b' ~ x", "exists(a)", `missing("a b")`, `@key ^= "\xff"`, "a<=b", "a ^= '", `"\x00" == 1`,
		"not (a in (1, 'x') or day(b) > 2026) and c == f(x)"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		c, err := report.ParseCondition(text)
		if err != nil {
			return
		}
		written := report.FormatCondition(c)
		again, err := report.ParseCondition(written)
		if isCombination := len(c.GetOperands()) > 0; !isCombination && (err != nil || !proto.Equal(c, again)) { // brackets change how literals end
			t.Errorf("%q is %v, written as %q, which is %v, %v", text, c, written, again, err)
		}
		q, err := report.Compile(&kvv1.ReportQuery{Where: []*kvv1.ReportCondition{c}, What: &kvv1.ReportQuery_Rows{Rows: &kvv1.ReportRows{}}}, time.UTC)
		if err == nil {
			q.Match([]byte("k"), valueRecord(`{"a":[1,"x",null,{"b":2.5}]}`), nowMillis) // must not panic
		}
	})
}
